"""A reader who knows the silos' sizes cannot solve a published gain for their values, and its interval stays right."""

import itertools
import json
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np
import pytest
from e2e.study import SILOS, make_manifest
from scipy import stats

from umbel.aggregation.blur import Blur
from umbel.aggregation.gains import Gain, GainTotal, add_gains, compute_gains
from umbel.aggregation.release import Reducer
from umbel.core.gain_keeper import GainKeeper
from umbel.core.round_record import RoundRecord
from umbel.job import FederatedJob, parse, resolve
from umbel.privacy.terms import JobTerms
from umbel.report.gains import explain_gains
from umbel.rounds.events import EvaluationArrived
from umbel.secure_aggregation.masking_silo import MaskingSilo
from umbel.secure_aggregation.training import mask_evaluation
from umbel.secure_aggregation.unmasking_journal import UnmaskingJournal
from umbel.wire import umbel_pb2 as pb

SIZES = np.array([113, 158, 205, 247, 381])  # of the silos' held-out patients
RIGHT_ALONE = 70  # in each silo
# How many more patients the job's model gets right, in each silo.
FEDERATIONS = {"without-ties": (9, -4, 17, 6, 22), "with-ties": (0, 11, 0, -7, 19)}
STORED = {"gains": {"secret": "5e" * 32}}  # a fixed secret makes the tests repeatable
T_QUANTILE = stats.t.ppf(0.975, len(SILOS) - 1)


def make_job(**changes: Any) -> FederatedJob:
    return resolve(parse(make_manifest(metrics=[{"name": "accuracy", "better": "Higher"}], **changes)))


def list_reports(patients: Sequence[int]) -> dict[str, pb.Evaluation]:
    return {
        silo: pb.Evaluation(
            num_examples=size,
            metrics={"accuracy": (RIGHT_ALONE + more) / size},
            baselines={"Alone:accuracy": RIGHT_ALONE / size},
        )
        for silo, size, more in zip(SILOS, SIZES.tolist(), patients, strict=True)
    }


def close_evaluation(keeper: GainKeeper, sums: Reducer, round: int) -> Gain:
    keeper.close_evaluation(RoundRecord(round, 1, 0.0, evaluate={"accuracy": 0.5}), sums)
    return next(gain for gain in keeper.state()["gains"]["gains"] if gain["metric"] == "accuracy")


def evaluate_plainly(keeper: GainKeeper, patients: Sequence[int], round: int = 3) -> Gain:
    sums = Reducer({})
    for silo, report in list_reports(patients).items():
        baselines = tuple(report.baselines.items())
        event = EvaluationArrived(silo, 1, round, 1, report.num_examples, report.metrics, baselines=baselines)
        keeper.add_evaluation(event, sums)
    return close_evaluation(keeper, sums, round)


def evaluate_under_masks(patients: Sequence[int]) -> Gain:
    """Masks cancel exactly, so this adds up what each silo would mask."""
    job = make_job(privacy={"secureAggregation": "Everyone"})
    terms = JobTerms.of(job)
    task = pb.Task(round=3, strategy=terms.strategy, strategy_parameters=terms.parameters)
    sums = Reducer({})
    for name, report in list_reports(patients).items():
        silo = MaskingSilo(name, "uid", terms, pytest.fail, UnmaskingJournal([], pytest.fail), pytest.fail)
        mask_evaluation(silo, task, report, b"model", Blur(name.encode()))
        add_gains(sums.gains, silo.pending_metrics[pb.SumContext.EVALUATION_METRICS].reducer.gains)
    return close_evaluation(GainKeeper(job, {}), sums, 3)


def recover_sums(gain: Gain) -> np.ndarray:
    """Returns the sum of the differences and that of their squares, as any reader can."""
    count = gain["silos"]
    variance = count * ((gain["high"] - gain["difference"]) / T_QUANTILE) ** 2
    return np.array([count * gain["difference"], (count - 1) * variance + count * gain["difference"] ** 2])


def list_candidates(ranges: Sequence[range]) -> np.ndarray:
    return np.stack(np.meshgrid(*ranges, indexing="ij"), axis=-1).reshape(-1, len(ranges))


def solve_exactly(gain: Gain) -> list[tuple[int, ...]]:
    """Returns all differences of up to 25 patients that give the published sums. Two halves meet in the middle."""
    total, squares = recover_sums(gain)
    few, many = list_candidates([range(-25, 26)] * 2), list_candidates([range(-25, 26)] * 3)
    many = many[np.argsort((many / SIZES[2:]).sum(axis=1))]
    many_totals = (many / SIZES[2:]).sum(axis=1)
    missing = total - (few / SIZES[:2]).sum(axis=1)
    starts, ends = (np.searchsorted(many_totals, missing + slack) for slack in (-1e-13, 1e-13))
    joined = ((*first, *rest) for first, start, end in zip(few, starts, ends, strict=True) for rest in many[start:end])
    return [patients for patients in joined if abs(((patients / SIZES) ** 2).sum() - squares) < 1e-13]


def solve_with_factors(gain: Gain, near: Sequence[int]) -> np.ndarray:
    """Returns differences in patients for which some factors between 0.95 and 1.05 give the published gain."""
    total, squares = recover_sums(gain)
    candidates = list_candidates([range(more - 3, more + 4) for more in near])
    candidates = candidates[(candidates > 0).sum(axis=1) == gain["better"]]
    differences = candidates / SIZES
    factors = np.ones_like(differences)
    for _ in range(4):  # Newton's method, with the smallest change of the factors in each step
        blurred = factors * differences
        errors = np.stack([blurred.sum(axis=1) - total, (blurred**2).sum(axis=1) - squares], axis=1)
        slopes = np.stack([differences, 2 * blurred * differences], axis=1)
        factors -= (np.linalg.pinv(slopes) @ errors[..., None])[..., 0]
    return candidates[(abs(errors).max(axis=1) < 1e-9) & (abs(factors - 1).max(axis=1) <= 0.05)]


@pytest.mark.parametrize("patients", FEDERATIONS.values(), ids=FEDERATIONS)
def test_without_the_blur_the_search_finds_every_silos_value(patients: tuple[int, ...]) -> None:
    assert solve_exactly(evaluate_plainly(GainKeeper(make_job(), {}, simulated=True), patients)) == [patients]


@pytest.mark.parametrize("has_masks", [False, True], ids=["plain", "masked"])
@pytest.mark.parametrize("patients", FEDERATIONS.values(), ids=FEDERATIONS)
def test_with_the_blur_it_pins_no_silo(patients: tuple[int, ...], has_masks: bool) -> None:
    gain = evaluate_under_masks(patients) if has_masks else evaluate_plainly(GainKeeper(make_job(), STORED), patients)
    assert gain["better"] == sum(more > 0 for more in patients)
    assert solve_exactly(gain) == []
    fitting = solve_with_factors(gain, patients)
    assert patients in map(tuple, fitting)
    assert all(len(set(of_silo)) > 1 for of_silo in fitting.T)


def test_a_server_repeats_its_factors_after_a_restart_and_only_for_that_round() -> None:
    patients = FEDERATIONS["without-ties"]
    of_0_7: Mapping[str, Any] = {"gains": {"round": 2, "gains": [], "initial": {}}}
    keeper = GainKeeper(make_job(), of_0_7)
    restarted = GainKeeper(make_job(), json.loads(json.dumps(keeper.state())))
    first = evaluate_plainly(keeper, patients)
    assert evaluate_plainly(restarted, patients) == first
    assert evaluate_plainly(restarted, patients, round=4) != first
    assert evaluate_plainly(GainKeeper(make_job(), of_0_7), patients) != first  # nothing in the job gives the secret


def test_the_factors_are_uniform_and_all_differ() -> None:
    names = itertools.product(range(100), SILOS, ("Alone:auc", "Alone:loss", "BestAlone:auc"))
    factors = list(itertools.starmap(Blur(b"secret").draw_factor, names))
    assert len(set(factors)) == len(factors)
    assert 0.95 <= min(factors) < max(factors) <= 1.05
    assert stats.kstest(factors, stats.uniform(0.95, 0.1).cdf).pvalue > 0.01


@pytest.mark.parametrize("deviation", [0.05, 0.001], ids=["unlike-silos", "nearly-equal-silos"])
def test_the_interval_covers_the_true_gain_as_often_as_scipys(deviation: float) -> None:
    true_gain = 0.03
    federations = np.random.default_rng(0).normal(true_gain, deviation, (2000, len(SILOS)))
    gains = []
    for number, differences in enumerate(federations):
        totals: dict[str, GainTotal] = {}
        for silo, difference in zip(SILOS, differences, strict=True):
            draw_factor = partial(Blur(b"secret").draw_factor, number, silo)
            add_gains(totals, compute_gains({"m": difference}, {"Alone:m": 0.0}, {"m": (-1, 1)}, {}, draw_factor))
        gains.append(totals["Alone:m"].summarize(0))
    low, high = stats.ttest_1samp(federations, 0, axis=1).confidence_interval()
    coverage = np.mean([gain["low"] <= true_gain <= gain["high"] for gain in gains])
    assert coverage == pytest.approx(np.mean((low <= true_gain) & (true_gain <= high)), abs=0.015)
    assert np.mean([gain["difference"] for gain in gains]) == pytest.approx(federations.mean(), rel=2e-3)


@pytest.mark.parametrize(
    ("changes", "notes"),
    [
        ({}, ["secret random factor"]),
        ({"releases": ["0.7.0", "0.8.0"]}, ["secret random factor"]),
        ({"releases": ["0.7.0"]}, ["without blurring"]),
        ({"releases": ["0.7.0"], "madeBy": "Simulation"}, []),
        ({"manifest": {"spec": {"results": {"bySilo": True}}}}, []),
    ],
)
def test_the_report_says_whether_this_gain_was_blurred(changes: dict[str, Any], notes: list[str]) -> None:
    (method,) = explain_gains([], {"madeBy": "Hub", "releases": ["0.8.0"], "manifest": {"spec": {}}, **changes})
    assert [note for note in ("secret random factor", "without blurring") if note in method] == notes
