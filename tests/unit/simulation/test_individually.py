"""Strategies that look at single updates, against references that are computed in another way."""

from itertools import combinations
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors.numpy import load_file
from scipy import stats

from umbel.aggregation.round_aggregation import RoundAggregation
from umbel.aggregation.strategy import RoundStart, UpdateFacts
from umbel.algorithms import create
from umbel.job import JobError, Strategy, resolve
from umbel.tensors.layout import Layout

from .stage import example, plan, run

MEMBERS = 11
FACTS = UpdateFacts(10, 1, 1, 1.0, {})


def moved(name: str, updates: np.ndarray, **parameters: float) -> np.ndarray:
    """Returns by how much a model of zeros moves. The updates come in two batches."""
    layout = Layout.of({"w": np.zeros(updates.shape[1], np.float32)})
    rule = RoundAggregation(layout, layout, create(name, parameters), max_abs=1024.0)
    model = layout.empty()
    rule.open(RoundStart(1, len(updates), 10 * len(updates), 1.0))
    for batch in (updates[:4], updates[4:]):
        rule.fold_rows(batch.view(np.uint8), [rule.admit(FACTS)] * len(batch))
    told = rule.finish(model, model)
    assert (told.members, told.examples, told.finite) == (len(updates), 10 * len(updates), True)
    return layout.views(model)["w"].copy()


@pytest.fixture
def updates() -> np.ndarray:
    return np.random.default_rng(3).normal(size=(MEMBERS, 7)).astype(np.float32)


def krum(updates: np.ndarray, faulty: int) -> list[int]:
    """Returns the updates in the order of their scores."""
    distances: dict[int, list[float]] = {n: [] for n in range(MEMBERS)}
    for one, other in combinations(range(MEMBERS), 2):
        distance = float(np.linalg.norm(updates[one].astype(float) - updates[other].astype(float)) ** 2)
        distances[one].append(distance)
        distances[other].append(distance)
    return sorted(distances, key=lambda n: sum(sorted(distances[n])[: MEMBERS - faulty - 2]))


def test_each_rule_is_its_formula(updates: np.ndarray) -> None:
    near = {"rtol": 1e-6, "atol": 1e-7}
    np.testing.assert_allclose(moved("Median", updates), np.sort(updates, axis=0)[MEMBERS // 2], **near)
    trimmed = stats.trim_mean(updates.astype(float), 0.2)
    np.testing.assert_allclose(moved("TrimmedMean", updates, trim=0.2), trimmed, **near)
    order = krum(updates, faulty=4)
    np.testing.assert_allclose(moved("Krum", updates, faulty=4), updates[order[0]], **near)
    np.testing.assert_allclose(
        moved("MultiKrum", updates, faulty=4, kept=3, serverLearningRate=0.5),
        updates[order[:3]].mean(axis=0) / 2,
        **near,
    )


def test_the_median_of_an_even_number_is_between_two(updates: np.ndarray) -> None:
    ordered = np.sort(updates[:10], axis=0)
    np.testing.assert_allclose(moved("Median", updates[:10]), (ordered[4] + ordered[5]) / 2, rtol=1e-6)


HOSTILE = """
import numpy as np
import umbel

class Mixed(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(3, np.float32), "seen": umbel.buffer(np.zeros((), np.int64))}
    def num_examples(self, ctx):
        return 10
    def fit(self, parameters, ctx):
        hostile = int(ctx.dataset.name.removeprefix("synthetic-")) % 5 == 0
        parameters["w"] += -500 if hostile else 1
        parameters["seen"] = parameters["seen"] + 2
        return umbel.Update(parameters)
    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(5, {"accuracy": 1.0})
app = Mixed()
"""


@pytest.mark.parametrize(
    ("name", "parameters"), [("Median", {}), ("TrimmedMean", {"trim": 0.4}), ("Krum", {"faulty": 8}), ("FedAvg", {})]
)
def test_hostile_clients_spoil_only_a_mean(tmp_path: Path, name: str, parameters: dict[str, float]) -> None:
    """A fifth of the clients send the opposite, five hundred times as large."""
    job = example(strategy=Strategy(name=name, parameters=parameters), rounds={"over_selection": 1.0})
    made, ended = run(tmp_path, plan(job, population=1000, cohort=30), client=HOSTILE)
    assert ended.outcome == "Complete"
    model = load_file(made.model)
    assert model["seen"] == 6
    assert (model["w"] == 3).all() == (name != "FedAvg")


@pytest.mark.parametrize(
    ("strategy", "said"),
    [
        (
            {"name": "Krum"},
            "spec.strategy.parameters.faulty: is missing; Krum has no default for it; set it to a number",
        ),
        (
            {"name": "Krum", "parameters": {"faulty": 1.5}},
            "spec.strategy.parameters.faulty: 1.5 is not an integer; ",
        ),
        (
            {"name": "Krum", "parameters": {"faulty": 9}},
            "--cohort: its quorum is 8, and Krum needs 21 updates",
        ),
        (
            {"name": "Median", "weighting": "Examples"},
            "spec.strategy.weighting: Examples is incompatible with strategy Median",
        ),
    ],
)
def test_settings_that_a_rule_cannot_use_are_refused_before_anything_runs(strategy: dict[str, Any], said: str) -> None:
    with pytest.raises(JobError) as raised:
        plan(example(strategy=Strategy(**strategy)))
    assert str(raised.value).startswith(said)


def test_a_job_for_real_silos_has_to_permit_it() -> None:
    job = example(strategy=Strategy(name="Median"))
    with pytest.raises(
        JobError, match=r"Median looks at single updates; set spec\.privacy\.allowIndividualRelease: true"
    ):
        resolve(job)
    privacy = job.spec.privacy.model_copy(update={"allow_individual_release": True})
    resolve(job.model_copy(update={"spec": job.spec.model_copy(update={"privacy": privacy})}))


def test_the_order_of_arrival_does_not_matter(updates: np.ndarray) -> None:
    for name, parameters in (("Median", {}), ("TrimmedMean", {"trim": 0.2}), ("MultiKrum", {"faulty": 2, "kept": 5})):
        first, second = (moved(name, values, **parameters) for values in (updates, updates[::-1].copy()))
        np.testing.assert_array_equal(first, second)
