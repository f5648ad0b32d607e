"""The cutoffs between score groups, the noise on their events, and the intervals that include it."""

import json
from collections import defaultdict
from typing import Any

import numpy as np
import pytest
from manifests import job_manifest
from scipy import optimize, stats
from scipy.special import expit, logit

from umbel import metrics
from umbel.aggregation.score_noise import ScoreNoise
from umbel.job import parse, resolve
from umbel.report.records import SiloResults
from umbel.report.validation.curves import draw_curves, list_score_groups
from umbel.report.validation.methods import write_methods
from umbel.sdk.metric_kinds.histogram import ScoreHistogram, bins_of
from umbel.sdk.metric_kinds.intervals import wilson
from umbel.sdk.metric_kinds.score_groups import group_scores

from .releasing import make_job, release, split

JOB = make_job(3)
RANDOM = np.random.default_rng(0)
RISK = expit(RANDOM.normal(-1, 1.3, 3000))
ILL = RANDOM.random(3000) < RISK


def group(ill: np.ndarray, scores: np.ndarray, min_examples: int = 11) -> dict[str, Any]:
    return group_scores(ScoreHistogram.of(2 * bins_of(scores) + ill, np.ones(len(ill))), min_examples)


def make_noise(seed: int) -> ScoreNoise:
    return ScoreNoise(JOB, {"scoreNoise": f"{seed:064x}"})


def count(details: dict[str, Any]) -> np.ndarray:
    """Returns each group's negatives and positives."""
    return np.array([row[:2] for row in details["groups"]])


EXACT = group(ILL, RISK)


@pytest.mark.parametrize("is_rare_class_ill", [True, False])
@pytest.mark.parametrize(("rare", "groups"), [(32, 1), (33, 3), (43, 3), (44, 4), (220, 20), (1000, 20)])
def test_there_is_a_group_for_each_eleven_of_the_rarer_class(rare, groups, is_rare_class_ill):
    ill = (np.arange(3000) < rare) == is_rare_class_ill
    assert len(group(ill, RISK)["groups"]) == groups


def test_cutoffs_split_the_variance_equally_and_ignore_who_is_ill():
    assert group(np.random.default_rng(1).permutation(ILL), RISK)["cutoffs"] == EXACT["cutoffs"]
    below = [np.sum(RISK * (1 - RISK), where=cutoff > RISK) for cutoff in EXACT["cutoffs"]]
    assert below / np.sum(RISK * (1 - RISK)) == pytest.approx(np.arange(20)[::-1] / 20, abs=0.015)


@pytest.mark.parametrize("scores", [RISK, RISK.round(1), expit(30 * logit(RISK)), RISK / 1e4, logit(RISK), RISK > 0.99])
def test_every_group_has_enough_patients(scores):
    counts = count(group(ILL, scores.astype(float), min_examples=40))
    assert counts.sum(axis=1).min() >= 40
    assert counts.sum(axis=0).tolist() == np.bincount(ILL).tolist()


def test_scores_that_are_no_probabilities_get_groups_of_equal_size():
    details = group(np.arange(2000) % 2, np.repeat(np.linspace(2, 9, 100), 20))
    assert details == {"groups": [[50, 50, None]] * 20}


def test_the_noise_has_a_deviation_of_two_and_keeps_sizes_and_totals():
    noisy = np.array([count(make_noise(seed).apply({"m": EXACT})["m"]) for seed in range(300)])
    errors = noisy - count(EXACT)
    assert not errors.sum(axis=1).any()
    assert not errors.sum(axis=2).any()
    assert errors[..., 1].std() == pytest.approx(2, abs=0.06)
    assert abs(errors.mean(axis=0)).max() < 0.4


def test_clipping_keeps_sizes_and_totals():
    separated = {"groups": [[0, 11, 0.9], [0, 11, 0.8], [11, 0, 0.2], [11, 0, 0.1]]}
    for seed in range(50):
        counts = count(make_noise(seed).apply({"m": separated})["m"])
        assert counts.min() >= 0
        assert (counts.sum(axis=1).tolist(), counts.sum(axis=0).tolist()) == ([11] * 4, [22, 22])


def test_equal_tables_share_their_noise_also_after_a_restart():
    noise = ScoreNoise(JOB, {})
    published = noise.apply({"m": EXACT})
    restarted = ScoreNoise(JOB, json.loads(json.dumps(noise.state())))
    halved = {"groups": [[*counts, risk / 2] for *counts, risk in EXACT["groups"]]}
    assert count(restarted.apply({"other": halved})["other"]).tolist() == count(published["m"]).tolist()
    assert restarted.apply(published) == published
    assert ScoreNoise(JOB, {}).apply({"m": EXACT}) != published


def test_tables_that_differ_by_one_patient_have_unrelated_noise():
    other = group(ILL[1:], RISK[1:])
    noisy = make_noise(0).apply({"all": EXACT, "other": other})
    assert np.count_nonzero((count(noisy["all"]) - count(noisy["other"]))[:, 1]) > 10


@pytest.mark.parametrize("damage", [{}, {"scoreNoise": "00"}, {"scoreNoise": "no secret"}, {"scoreNoise": None}])
def test_a_lost_secret_leaves_only_the_class_totals(damage):
    earlier = {"board": {"rounds": [{"pooled": make_noise(0).apply({"m": EXACT})}]}}
    lost = ScoreNoise(JOB, earlier | damage)
    for noise in (lost, ScoreNoise(JOB, lost.state())):
        details = noise.apply({"m": EXACT})["m"]
        assert count(details).tolist() == [np.bincount(ILL).tolist()]
        assert details["noiseSecretLost"]


def test_a_run_of_an_earlier_release_gets_a_secret():
    assert ScoreNoise(JOB, {"board": {"rounds": [{"pooled": {"m": EXACT}}]}}).apply({"m": EXACT})["m"]["noise"] == 2


@pytest.mark.parametrize(("min_examples", "simulated"), [(1, False), (11, True)])
def test_exempt_jobs_have_no_noise_and_keep_an_inherited_secret(min_examples, simulated):
    job = make_job(3, privacy={"minExamples": min_examples})
    assert ScoreNoise(job, {}, simulated=simulated).apply({"m": EXACT}) == {"m": EXACT}
    assert ScoreNoise(job, {}, simulated=simulated).state() == {}
    assert ScoreNoise(job, make_noise(1).state(), simulated=simulated).state() == make_noise(1).state()


def test_a_pool_merges_small_counts():
    spec = {"app": {"client": "a:b"}, "pool": {"name": "phones"}, "rounds": {"updates": 100}}
    spec["privacy"] = {"minCohort": 100}
    details = {"groups": [[5, 30, 0.8], [15, 20, 0.6], [40, 20, 0.3], [90, 0, 0.1]], "cutoffs": [0.7, 0.5, 0.2, 0.0]}
    merged = ScoreNoise(resolve(parse(job_manifest("study", spec))), {}).apply({"m": details})["m"]
    assert merged == {"groups": [[20, 50, 0.7], [40, 20, 0.3], [90, 0, 0.1]], "cutoffs": [0.5, 0.2, 0.0]}


def test_a_job_publishes_noisy_groups_and_says_so():
    record = release(split(metrics.auc, ILL, RISK)).record
    published = count(record.external.pooled["m"])
    assert published.sum(axis=1).tolist() == count(EXACT).sum(axis=1).tolist()
    assert published.tolist() != count(EXACT).tolist()
    assert all("noise" in figure.caption for figure in draw_curves(list_score_groups(record.external)))
    assert "noise with a standard deviation of 2" in write_methods(record, has_masks=False)


def test_the_interval_of_a_noisy_proportion_inverts_its_score_test():
    def excess(share: float) -> float:
        return abs(12 - 40 * share) / np.sqrt(40 * share * (1 - share) + 4) - stats.norm.ppf(0.975)

    assert wilson(12, 40, 4) == pytest.approx((optimize.brentq(excess, 0, 0.3), optimize.brentq(excess, 0.3, 1)))


def measure_coverage(patients: int, mean_logit: float, studies: int) -> dict[str, float]:
    """Returns how often each figure's intervals contain the value in the population, for a calibrated model."""
    random = np.random.default_rng(0)
    population = expit(stats.norm(mean_logit, 1.3).ppf((np.arange(20_000) + 0.5) / 20_000))
    events_below = np.concatenate([[0], np.cumsum(population)])
    covered = defaultdict(list)
    for seed in range(studies):
        risk = expit(random.normal(mean_logit, 1.3, patients))
        pooled = make_noise(seed).apply({"m": group(random.random(patients) < risk, risk)})
        results = SiloResults("Evaluate", patients, {"m": 0.5}, {"m": (0, 1)}, kinds={"m": "auc"}, pooled=pooled)
        (groups,) = list_score_groups(results)
        points = {figure.name: figure.points[1:] for figure in draw_curves([groups])}
        if not points:
            continue
        cutoffs = np.array(groups.cutoffs[-2::-1])
        below = np.searchsorted(population, [0, *cutoffs, 1])
        found, treated = events_below[-1] - events_below[below[1:-1]], len(population) - below[1:-1]
        truths = {
            "roc": (found / events_below[-1], [row[3:5] for row in points["roc"][-2:0:-1]]),
            "calibration": (np.diff(events_below[below]) / np.diff(below), [row[4:6] for row in points["calibration"]]),
            "decision-curve": (
                (found - treated * cutoffs) / (1 - cutoffs) / len(population),
                [row[3:5] for row in points["decision-curve"][1:]],
            ),
        }
        for name, (truth, intervals) in truths.items():
            low, high = np.transpose(intervals)
            covered[name] += list((low <= truth) & (truth <= high))
    return {name: float(np.mean(hits)) for name, hits in covered.items()}


@pytest.mark.parametrize(("patients", "mean_logit"), [(300, -1), (7000, -5.4)], ids=["small", "1% events"])
def test_the_error_bars_cover_the_truth(patients, mean_logit):
    coverage = measure_coverage(patients, mean_logit, studies=400)
    assert coverage == pytest.approx({"roc": 0.95, "calibration": 0.95, "decision-curve": 0.95}, abs=0.02)
