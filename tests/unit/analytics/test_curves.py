"""Survival curves and their medians, against lifelines on the exact times of the pooled rows."""

import math
from typing import NamedTuple

import numpy as np
import pandas as pd
import pytest
from analyses import LUNG, analyse, contexts, lung
from lifelines import KaplanMeierFitter
from lifelines.statistics import multivariate_logrank_test
from lifelines.utils import median_survival_times

from umbel import analytics
from umbel.analytics.exact.curves import curves_of
from umbel.analytics.models.curves import TimeGrid
from umbel.manifest.checks.analysis import faults
from umbel.manifest.fields.analysis import Analysis
from umbel.sdk.questions import ProgramError, Refusal

pytestmark = pytest.mark.filterwarnings("ignore:Starting with pandas version 4.0 all arguments")  # in lifelines


def step(**fields):
    return {"survival": {"time": "time", "event": "status", "by": "sex"} | fields}


class Median(NamedTuple):
    """The limits of a median's interval, and between them the range in which rounded times leave it."""

    low: float
    earliest: float
    latest: float
    high: float


def medians(curve) -> Median:
    keys = "medianLow", "medianAtLeast", "median", "medianHigh"
    return Median(*(math.inf if curve[key] is None else curve[key] for key in keys))


def true_medians(fitted) -> Median:
    low, high = median_survival_times(fitted.confidence_interval_).iloc[0]
    return Median(low, fitted.median_survival_time_, fitted.median_survival_time_, high)


@pytest.mark.parametrize("min_examples", [1, 11])
@pytest.mark.parametrize("interval", [None, 365])
def test_with_a_resolution_everything_is_exact_on_any_grid(tmp_path, min_examples, interval):
    table = lung().assign(time=lambda it: it.time * 17)
    table.loc[:3, "time"] = [4096, 4097, 4098, 8194]  # where one page of counts ends and the next begins
    table.loc[table.time.idxmax(), "status"] = 1  # one curve falls to 0
    (result,) = analyse(tmp_path, table, LUNG, step(resolution=1, interval=interval), min_examples=min_examples)[
        "steps"
    ]
    assert result["exact"]
    assert result["logRank"]["p"] == pytest.approx(
        multivariate_logrank_test(table.time, table.sex, table.status).p_value
    )
    for curve, (_, rows) in zip(result["curves"], table.groupby("sex"), strict=True):
        fitted = KaplanMeierFitter().fit(rows.time, rows.status)
        expected = pd.concat([fitted.survival_function_, fitted.confidence_interval_], axis=1)
        points = pd.DataFrame(curve["points"] + curve["times"]).dropna(subset="survival")
        np.testing.assert_allclose(points[["survival", "low", "high"]], expected.asof(points.time.to_numpy()), 1e-9)
        assert not (points.time % (interval or 1)).any()
        assert medians(curve) == true_medians(fitted)
        assert points.time.max() >= curve["median"]
        if min_examples == 1 and not interval:
            assert [it["time"] for it in curve["points"]] == sorted({*rows.time[rows.status == 1]})
            assert curve["censoredAt"] == sorted({*rows.time[rows.status == 0]})
        assert ("censoredAt" in curve) == (min_examples == 1)


@pytest.mark.parametrize("seed", range(20))
def test_the_ranges_from_rounded_times_hold_the_true_median_and_its_interval(seed):
    random = np.random.default_rng(seed)
    death, end = random.exponential([[10], [random.choice([8, 30])]], (2, random.integers(20, 200)))
    times = np.minimum(death, end)
    events = 1 * (death < end)
    unit = random.choice([0.5, 3, 10])
    counts = np.zeros((1, 2, 400), np.int64)
    np.add.at(counts[0], (events, np.ceil(times / unit).astype(int)), 1)
    published = medians(curves_of(counts, TimeGrid(unit), None, 1)[0])
    exact = true_medians(KaplanMeierFitter().fit(times, events))
    assert published.earliest <= exact.latest <= published.latest
    assert published.low <= exact.low <= exact.high <= published.high


@pytest.mark.parametrize("few", range(1, 11))
def test_a_bound_of_the_number_at_risk_is_the_same_for_any_small_count(few):
    def at_time_1(censored, events):
        """Takes the counts at the times 0 to 3."""
        return curves_of(np.array([[censored, events]]), TimeGrid(1), [1], 11)[0]["times"][0]

    few_before = at_time_1(censored=[0, few, 30 - few, 0], events=[0, 20, 50, 0])
    assert few_before["atRisk"] is None
    assert few_before["atRiskAtLeast"] == 100 - 20 - 10
    assert at_time_1(censored=[0, 30 - few, few, 0], events=[0, 20, 50, 0])["atRiskAtLeast"] == 50 + 1
    assert "atRiskAtLeast" not in at_time_1(censored=[0, 30 - few, few, 0], events=[0, 0, 10, 0])


def test_a_silo_gives_no_finer_counts_than_it_has_approved(tmp_path):
    silo = contexts(tmp_path, lung(), LUNG, [step(interval=30)])[0]
    assert list(analytics.app.survival_counts(silo, step=0, interval=30)) == ["counts"]
    for payload in ({"interval": 1}, {"interval": 30, "page": 1}):
        with pytest.raises(Refusal, match="OffGrid"):
            analytics.app.survival_counts(silo, step=0, **payload)


def test_a_resolution_that_does_not_fit(tmp_path):
    assert not analyse(tmp_path, lung(), LUNG, step(resolution=7))["steps"][0]["exact"]
    with pytest.raises(ProgramError, match="raise `resolution`"):
        analyse(tmp_path, lung(), LUNG, step(resolution=0.001))
    (fault,) = faults(Analysis.model_validate({"columns": LUNG, "steps": [step(resolution=7, interval=30)]}))
    assert "is not a multiple of `resolution`" in str(fault)


@pytest.mark.parametrize("min_examples", [1, 11])
@pytest.mark.parametrize("end", [180, 300, 365])
def test_the_default_times_end_with_the_last_day_of_a_fixed_follow_up(tmp_path, min_examples, end):
    table = lung()
    table.loc[table.time > end, ["time", "status"]] = end, 0
    (result,) = analyse(tmp_path, table, LUNG, step(resolution=1), min_examples=min_examples)["steps"]
    for curve, (_, rows) in zip(result["curves"], table.groupby("sex"), strict=True):
        expected = KaplanMeierFitter().fit(rows.time, rows.status).predict(end)
        assert (curve["times"][-1]["time"], curve["times"][-1]["survival"]) == (end, pytest.approx(expected))


@pytest.mark.parametrize("at_once", [0, 3, 20])
def test_times_may_begin_with_0(tmp_path, at_once):
    table = lung()
    table.loc[table.index[table.sex == 1][:at_once], ["time", "status"]] = 0, 1
    steps = step(resolution=1, times=[0, 365]), step(resolution=1, times=[0, 365], by=None)
    for result, rows in zip(analyse(tmp_path, table, LUNG, *steps)["steps"], (138, 228), strict=True):
        first = result["curves"][0]["times"][0]
        expected = (None, None) if at_once == 3 else (pytest.approx(1 - at_once / rows), rows - at_once)
        assert (first["time"], first["survival"], first["atRisk"]) == (0, *expected)
