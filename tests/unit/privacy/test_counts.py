"""Under DP-SGD, metrics come from pooled counts with noise. The clients here only claim to bound their counts, as a
mock of the torch adapter, which test_dp_sgd_evaluation.py tests."""

import json
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pytest
import yaml
from sklearn.metrics import roc_auc_score

import umbel
from umbel.aggregation.member_dp import NoisedReleaser
from umbel.aggregation.release import Floors
from umbel.client.privacy.protection import Protection
from umbel.core import example_dp
from umbel.core.task_batch import JoinedJob
from umbel.manifest.checks.privacy_conflicts import COUNTED
from umbel.privacy import counts
from umbel.privacy.noise import Noise
from umbel.privacy.rdp_accountant import gaussian_epsilon
from umbel.privacy.terms import JobTerms, NoiseTerms, PrivacyFile
from umbel.sdk.bounded_counts import BoundedCounts
from umbel.tensors.layout import Layout

from ..rounds import play

RANGES = dict.fromkeys(("recall", "auc"), (0.0, 1.0))
NOISE = Noise(NoiseTerms("Example", epsilon=2.0, delta=1e-5, clip=1.0, rounds=0, evaluations=1), seed=0)
JOB = JoinedJob("", 0, {}, Layout.of({"w": np.zeros(1)}), ranges=RANGES, noise=NOISE)


class Silo(NamedTuple):
    labels: np.ndarray
    score_bins: np.ndarray
    metrics: dict[str, BoundedCounts]


def draw_silo(size: int, shift: float) -> Silo:
    """``shift`` makes positives more common."""
    drawn = np.random.default_rng(size)
    scores = 1 / (1 + np.exp(-drawn.normal(shift, 1.5, size)))
    labels, bins = drawn.binomial(1, scores), np.digitize(scores, counts.EDGES)
    cells = {
        "recall": np.bincount(scores[labels == 1] <= 0.5),
        "auc": np.bincount(bins + counts.BINS * labels, minlength=2 * counts.BINS),
    }
    return Silo(labels, bins, {name: BoundedCounts.from_shares(name, count / size) for name, count in cells.items()})


def test_the_pooled_value_is_released_with_the_deviation_that_it_has() -> None:
    silos = [draw_silo(3000, shift=-2), draw_silo(1000, shift=1)]
    releaser = NoisedReleaser(RANGES, Floors(1, 1), NOISE)
    released = []
    for version in range(300):
        reducer = releaser.reducer()
        for index, (labels, _, metrics) in enumerate(silos):
            reducer.add(len(labels), example_dp.noised(JOB.noise, JOB.ranges, len(labels), metrics, version, index))
        released.append(releaser.release("evaluate", version, reducer))
    labels = np.concatenate([silo.labels for silo in silos])
    bins = np.concatenate([silo.score_bins for silo in silos])
    expected = {"recall": np.mean(bins[labels == 1] >= counts.BINS // 2), "auc": roc_auc_score(labels, bins)}
    for name in RANGES:
        values = np.array([it.values[name] for it in released])
        assert values.mean() == pytest.approx(expected[name], abs=0.003)
        assert values.std() == pytest.approx(np.mean([it.noise[name] for it in released]), rel=0.15)


def test_the_noise_of_all_counts_together_keeps_the_budget() -> None:
    metrics = draw_silo(1000, shift=0).metrics
    exact = np.concatenate([it.shares for it in metrics.values()])
    sent = np.array(
        [list(example_dp.noised(JOB.noise, JOB.ranges, 1000, metrics, draw).values()) for draw in range(200)]
    )
    multiplier = 1000 * (sent - exact).std()
    assert gaussian_epsilon(2 * 2 / multiplier**2, 1e-5) == pytest.approx(2, rel=0.03), "two metrics, two attempts"


def test_counts_that_umbel_has_not_bounded_stay_in_the_silo() -> None:
    metrics = {"recall": 0.9, "auc": umbel.metrics.auc([0, 1], [0.1, 0.9])}
    assert not example_dp.noised(JOB.noise, JOB.ranges, 500, metrics)


def test_a_ratio_without_a_positive_denominator_or_with_a_count_missing_is_not_released() -> None:
    releaser = NoisedReleaser(RANGES, Floors(1, 1), NOISE)
    (reducer := releaser.reducer()).add(100, {"recall#0": 0.01, "recall#1": -0.02, "auc#0": 0.5})
    assert releaser.release("evaluate", 1, reducer).values == {}


def test_a_ratio_of_nothing_but_noise_is_not_released() -> None:
    releaser = NoisedReleaser(RANGES, Floors(1, 1), NOISE)
    zeros = {name: BoundedCounts.from_shares(name, np.zeros(counts.SIZES[name])) for name in RANGES}
    for version in range(20):
        (reducer := releaser.reducer()).add(100, example_dp.noised(NOISE, RANGES, 100, zeros, version))
        released = releaser.release("evaluate", version, reducer)
        assert (released.values, released.lost_in_noise) == ({}, ("auc", "recall"))


def test_a_manifest_may_bound_exactly_the_counted_metrics() -> None:
    assert list(counts.SIZES) == COUNTED


@pytest.mark.parametrize(
    ("unit", "demanded", "named"),
    [("Example", False, False), ("Example", True, True), ("Person", False, True), ("Member", True, False)],
)
def test_a_privacy_file_has_the_field_that_stops_an_older_client_only_where_needed(unit, demanded, named, tmp_path):
    terms = replace(JobTerms.of(play.job()), noise=replace(NOISE.terms, unit=unit))
    (file := tmp_path / "privacy.json").write_text(PrivacyFile(terms, declared_loss=demanded).text)
    assert ("declared_loss" in json.loads(file.read_text())) == named
    if unit != "Member":
        told = example_dp.make_dp_sgd_settings(Protection(file, "s0", tmp_path).noise, RANGES)
        assert told.declared_loss == named
        assert told.persons == (unit == "Person")
        assert told.metrics == RANGES


def test_without_training_only_an_adapter_may_promise_to_protect_persons():
    rows = replace(NOISE, terms=replace(NOISE.terms, unit="Example", rounds=0))
    with pytest.raises(umbel.Unsupported, match="cannot bound what one example does"):
        example_dp.check(object(), rows, umbel.Context())
    for more in (replace(rows, terms=replace(rows.terms, unit="Person")), replace(rows, declared_loss=True)):
        with pytest.raises(umbel.Unsupported, match="federate_loss"):
            example_dp.check(object(), more, umbel.Context())


CLIENT = """
import numpy as np
import umbel
from umbel.sdk.bounded_counts import BoundedCounts

FOUND_AND_MISSED = {"a": (900, 100), "b": (0, 100), "c": (100, 400)}


class Counting(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1)}

    def num_examples(self, ctx):
        return 20

    def check_dp_sgd(self, ctx):
        return ""

    def fit(self, parameters, ctx):
        umbel.sdk.context.call_of(ctx).dp_sgd.noise_multiplier = 1.0
        return umbel.Update({"w": parameters["w"] + 1})

    def evaluate(self, parameters, ctx):
        ranks = np.zeros(48)
        ranks[[0, 30]] = 0.5
        shares = {"recall": np.array(FOUND_AND_MISSED[ctx.silo]) / 2000, "auc": ranks}
        return umbel.Evaluation(2000, {name: BoundedCounts.from_shares(name, it) for name, it in shares.items()})


app = Counting()
"""


@pytest.mark.parametrize(
    ("how", "masks"),
    [("simulate", None), *(pytest.param("run", it, marks=pytest.mark.process) for it in (None, "Everyone"))],
)
def test_a_job_for_persons_releases_the_recall_of_the_pooled_counts(how: str, masks: str, tmp_path: Path) -> None:
    budget = {"unit": "Person", "epsilon": 100, "delta": 1e-5, "clip": 1}
    spec = {
        "app": {"client": "counting:app"},
        "privacy": {"differentialPrivacy": budget, **({"secureAggregation": masks} if masks else {})},
        "rounds": {"total": 1},
        "metrics": [{"name": name, "min": 0, "max": 1} for name in RANGES],
        "silos": [{"name": name, "dataset": "d"} for name in "abc"],
    }
    manifest = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "job"}, "spec": spec}
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(manifest))
    (tmp_path / "counting.py").write_text(CLIENT)
    last = getattr(umbel, how)(tmp_path / "job.yaml", out=tmp_path / "out", quiet=True).history[-1]
    assert (last["recall"], last["auc"]) == pytest.approx((1000 / 1600, 1), abs=0.02)
    assert not [name for name in last if "#" in name]
    stored = json.loads((tmp_path / "out/server/state/history.jsonl").read_text().splitlines()[-1])
    assert (last["epsilon"], last["recall noise"]) == (stored["epsilon"], stored["noise"]["recall"])
