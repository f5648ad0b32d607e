"""A propensity study shows its balance and its curves, and a Cox model tests its assumption."""

import numpy as np
import pandas as pd
import pytest
import statsmodels.formula.api as smf
from analyses import COHORT, LUNG, cohort, lung, rounded
from lifelines import CoxPHFitter, KaplanMeierFitter
from lifelines.statistics import proportional_hazard_test

from umbel.analytics.report import frames, page, text
from umbel.analytics.report.export import export
from umbel.analytics.rounded import curves, numbers
from umbel.manifest.checks.analysis import faults
from umbel.manifest.fields.analysis import Analysis

pytestmark = pytest.mark.filterwarnings("ignore:Starting with pandas version 4.0", "ignore:.*weights are not integers")
COLUMNS = COHORT | {"ipw": {"compute": "if(treated == 1, 1 / predict(score), 1 / (1 - predict(score)))"}}
SCORE = {"glm": {"name": "score", "formula": "treated ~ age + stage"}}


def weighted_cohort():
    table = cohort().assign(days=lambda it: np.ceil(it.days), id=lambda it: it.index // 6)
    score = smf.logit("treated ~ age + stage", table).fit(disp=False).predict()
    return table.assign(ipw=np.where(table.treated, 1 / score, 1 / (1 - score)))


@pytest.mark.parametrize("person", [None, "id"])
@pytest.mark.parametrize("is_rounded", [False, True])
def test_a_weighted_table_shows_the_balance(tmp_path, monkeypatch, person, is_rounded):
    if not is_rounded:
        monkeypatch.setattr(numbers, "step_above", lambda least: 0.0)
    table, step = weighted_cohort(), {"by": "treated", "columns": ["age", "stage"]}
    steps = SCORE, {"describe": step}, {"describe": step | {"weights": "ipw"}}
    result = rounded(tmp_path, table, COLUMNS, *steps, person=person)
    _, before, after = result["steps"]
    age, stage = after["columns"]
    for at, (_, rows) in enumerate(table.groupby("treated")):
        mean = np.average(rows.age, weights=rows.ipw)
        std = np.cov(rows.age, aweights=rows.ipw) ** 0.5
        shares = rows.groupby("stage").ipw.sum() / rows.ipw.sum()
        found = age["groups"][at]
        assert (found["mean"], found["std"]) == pytest.approx((mean, std), abs=0.5 if is_rounded else 1e-6)
        assert (abs(found["mean"] - mean) > 1e-6) == is_rounded
        assert stage["groups"][at]["shares"] == pytest.approx(shares.tolist(), abs=0.02 if is_rounded else 1e-6)
    assert max(age["smd"], stage["smd"]) < 0.1 < min(column["smd"] for column in before["columns"])
    assert "weighted by ipw" in text(result)
    assert "share" in frames(result)["describe2.levels"]


def test_a_row_with_most_of_the_weight_hides_the_means(tmp_path):
    table = cohort()
    table.loc[0, ["w", "age"]] = 150, 90
    table.loc[1:20, "w"] = [0, np.nan] * 10
    [step] = rounded(tmp_path, table, COHORT, {"describe": {"columns": ["age"], "weights": "w"}})["steps"]
    assert step["rows"] == 580
    assert step["dropped"] == 20
    assert step["columns"][0]["all"] == {"count": 580, "missing": 0}


def test_weighted_curves_follow_lifelines(tmp_path):
    table = weighted_cohort()
    step = {"time": "days", "event": "died", "by": "treated", "resolution": 1, "weights": "ipw", "weightedCurves": True}
    result = rounded(tmp_path, table, COLUMNS, SCORE, {"survival": step})
    found = result["steps"][1]
    for curve, (_, rows) in zip(found["curves"], table.groupby("treated"), strict=True):
        fits = [KaplanMeierFitter().fit(rows.days, rows.died, weights=weights) for weights in (rows.ipw, None)]
        times, drawn = np.array([(point["time"], point["survival"]) for point in curve["points"]]).T
        weighted, plain = (abs(fit.predict(times).to_numpy() - drawn).mean() for fit in fits)
        assert weighted < min(0.015, plain / 2)
        assert abs(curve["median"] - fits[0].median_survival_time_) <= found["interval"] / 2
    assert "<polygon" in page("study", result)
    repeated = rounded(tmp_path, table, COLUMNS, SCORE, {"survival": step}, person="id")
    assert repeated["steps"][1]["logRank"] is None
    assert "<polygon" not in page("study", repeated)
    assert "no confidence intervals and no log-rank test" in " ".join(text(repeated).split())


@pytest.mark.parametrize("is_rounded", [True, False])
def test_weighted_bands_and_tests_equal_those_of_r(tmp_path, monkeypatch, is_rounded):
    """From survival 3.8: `survfit` with ``robust = TRUE, conf.type = "log-log"``, and the ``rscore`` of `coxph`."""
    if not is_rounded:
        monkeypatch.setattr(numbers, "step_above", lambda least: 0.0)
        monkeypatch.setattr(curves, "round_to_five", lambda counts: counts)
        monkeypatch.setattr(curves, "COUNT_VARIANCE", 0)
        monkeypatch.setattr(numbers, "share_of_error", lambda persons: 1e-9)
    columns = LUNG | {"w": {"compute": "(age / 60)^3"}, "group": {"compute": "age", "cuts": [55, 70]}}
    step = {"time": "time", "event": "status", "resolution": 1, "interval": 1, "times": [180, 360, 540]}
    steps = [{"survival": step | {"by": by, "weights": "w", "weightedCurves": True}} for by in ("sex", "group")]
    by_sex, by_age = rounded(tmp_path, lung(), columns, *steps)["steps"]
    limits = [(at["low"], at["high"]) for curve in by_sex["curves"] for at in curve["times"]]
    men = [(0.5286, 0.7035), (0.2457, 0.4225), (0.1059, 0.2536)]
    women = [(0.7339, 0.9044), (0.4311, 0.6759), (0.2221, 0.4794)]
    assert np.ravel(limits) == pytest.approx(np.ravel([*men, *women]), abs=0.07 if is_rounded else 0.0006)
    assert [(curve["medianLow"], curve["medianHigh"]) for curve in by_sex["curves"]] == [(197, 303), (345, 520)]
    tests = [step["logRank"]["statistic"] ** 0.5 for step in (by_sex, by_age)]
    assert tests == pytest.approx(np.sqrt([11.10338117, 3.910971195]), abs=0.8 if is_rounded else 1e-7)


def test_a_curve_that_rests_on_one_weight_is_not_published(tmp_path):
    table, step = cohort(), {"time": "days", "event": "died", "weights": "w", "weightedCurves": True}
    table.loc[0, ["w", "days", "died"]] = 5000, 800, 0
    [curve] = rounded(tmp_path, table, COHORT, {"survival": step})["steps"][0]["curves"]
    assert (curve["points"], curve["median"]) == ([], None)


def test_what_is_not_weighted_is_refused():
    curves = {"time": "days", "event": "died", "weightedCurves": True}
    steps = [{"describe": {"weights": "w", "by": "stage", "tests": True}}, {"survival": curves}]
    found = faults(Analysis.model_validate({"columns": COHORT, "steps": steps, "results": "Exact"}))
    assert [fault.field.rpartition(".")[2] for fault in found] == ["weights", "tests", *["weightedCurves"] * 2]


def test_the_test_of_proportional_hazards_equals_lifelines(tmp_path, monkeypatch):
    """The times are tied, and the strata are the silos."""
    table = lung()[["time", "status", "age", "sex", "silo"]].dropna().sort_values(["silo", "time", "status"])
    columns, step = (
        {name: {} for name in table.columns[:4]},
        {"time": "time", "event": "status", "formula": "age + sex"},
    )
    fit = CoxPHFitter().fit(table, "time", "status", strata="silo", fit_options={"precision": 1e-12})
    expected = pd.Series(proportional_hazard_test(fit, table, time_transform="identity").test_statistic, ["age", "sex"])
    result = rounded(tmp_path, table, columns, {"survival": step})
    assert "Test of proportional hazards" in text(result)
    moved = expected**0.5 - frames(result)["survival.cox.proportionalHazards"].statistic ** 0.5
    assert moved.between(-0.4, -1e-4).all()
    for low, high, cell in ((0.05, 0.24, ">0.05"), (0.28, 0.4, ">0.2"), (0.0004, 0.0021, "<0.003"), (0, 0, "<0.001")):
        result["steps"][0]["cox"]["proportionalHazards"][0].update(p=low, pAtLeast=low, pAtMost=high)
        assert cell in text(result).partition("Test of proportional hazards")[2].split()
    result["steps"][0]["cox"]["proportionalHazards"][0].update(p=0.05, pAtLeast=0.05, pAtMost=0.24)
    exported = pd.read_csv(next(path for path in export(result, tmp_path / "paper") if "proportional" in path.name))
    assert exported.loc[0, ["p", "max. rounding error of p"]].tolist() == [0.05, 0.19]
    monkeypatch.setattr(numbers, "share_of_error", lambda persons: 1e-9)
    tests = rounded(tmp_path, table, columns, {"survival": step})["steps"][0]["cox"]["proportionalHazards"]
    assert [test["statistic"] for test in tests] == pytest.approx(expected.tolist(), rel=1e-4)
