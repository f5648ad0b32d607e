"""The step `survival`, against lifelines on the pooled rows."""

import numpy as np
import pandas as pd
import pytest
from analyses import LUNG, analyse, lung
from lifelines import CoxPHFitter, KaplanMeierFitter
from lifelines.statistics import multivariate_logrank_test

from umbel.sdk.questions import ProgramError

pytestmark = pytest.mark.filterwarnings("ignore:Starting with pandas version 4.0 all arguments")  # in lifelines


def run(folder, table, columns=LUNG, least=11, **step):
    step = {"survival": {"time": "time", "event": "status"} | step}
    return analyse(folder, table, columns, step, min_examples=least)["steps"][0]


@pytest.mark.parametrize(("interval", "least"), [(1, 1), (30, 11), (None, 11)])
def test_curves_and_log_rank_equal_lifelines(tmp_path, interval, least):
    table = lung()
    result = run(tmp_path, table, least=least, by="sex", interval=interval)
    assert (result["silos"], result["rows"]) == (3, 228)
    assert result["interval"] == (interval or 20)
    table["time"] = np.ceil(table.time / result["interval"]) * result["interval"]
    for curve in result["curves"]:
        rows, points = table[table.sex == curve["level"]], pd.DataFrame(curve["points"]).set_index("time")
        fitted = KaplanMeierFitter().fit(rows.time, rows.status, timeline=range(1100))
        expected = pd.concat([fitted.survival_function_, fitted.confidence_interval_], axis=1).loc[points.index]
        np.testing.assert_allclose(points[["survival", "low", "high"]], expected, rtol=1e-9)
        at_risk = points.atRisk.dropna()
        assert list(at_risk) == [(rows.time > time).sum() for time in at_risk.index]
        assert len(at_risk) >= (len(points) if least == 1 else 1)
        assert (curve["rows"], curve["events"]) == (len(rows), rows.status.sum())
        assert curve["median"] == fitted.median_survival_time_
        events = np.diff([0, *(rows.status[rows.time <= time].sum() for time in points.index)])
        assert min(*events, *(at_risk if least > 1 else ())) >= least
        assert len(points) >= 3
    test = multivariate_logrank_test(table.time, table.sex, table.status)
    assert result["logRank"] == pytest.approx(
        {"statistic": test.test_statistic, "degreesOfFreedom": 1, "p": test.p_value}
    )


def test_the_default_grid_resolves_early_events_beside_a_long_follow_up(tmp_path):
    random, sex = np.random.default_rng(0), np.arange(900) % 2 + 1
    death = np.where(random.random(900) < 0.7, random.exponential(np.where(sex == 1, 7, 20)), np.inf)
    end = random.uniform(1500, 3650, 900)
    table = pd.DataFrame({"time": np.ceil(np.minimum(death, end)), "status": 1 * (death < end), "sex": sex})
    columns, table["silo"] = {name: LUNG[name] for name in table}, np.arange(900) % 3
    result = run(tmp_path, table, columns, by="sex")
    medians = [KaplanMeierFitter().fit(it.time, it.status).median_survival_time_ for _, it in table.groupby("sex")]
    assert [it["median"] for it in result["curves"]] == medians
    assert result["logRank"]["p"] == pytest.approx(multivariate_logrank_test(table.time, sex, table.status).p_value)
    assert not result["crowded"]


def test_tied_times_keep_the_default_grid(tmp_path):
    assert run(tmp_path, lung().assign(time=lambda it: np.ceil(it.time / 365) * 365))["interval"] == 50


def test_log_rank_of_several_groups_of_which_one_is_small_and_one_empty(tmp_path):
    table = lung()
    result = run(tmp_path, table, LUNG | {"ph.ecog": {"levels": [4, 0, 1, 2, 3]}}, by="ph.ecog", interval=1)
    rows = table.dropna(subset="ph.ecog")
    test = multivariate_logrank_test(rows.time, rows["ph.ecog"], rows.status)
    assert result["logRank"] == pytest.approx(
        {"statistic": test.test_statistic, "degreesOfFreedom": 3, "p": test.p_value}
    )
    assert [it["rows"] for it in result["curves"]] == [0, 63, 113, None, None]
    small_group = result["curves"][-1]
    assert small_group["points"] == []
    assert small_group["median"] is None


@pytest.mark.parametrize("coarse", [1, 90])
def test_cox_equals_lifelines_stratified_by_silo(tmp_path, coarse):
    table = lung().assign(time=lambda it: np.ceil(it.time / coarse))
    cox = run(tmp_path, table, formula="age + sex + ph.ecog + wt.loss")["cox"]
    rows = table[["time", "status", "silo", "age", "sex", "ph.ecog", "wt.loss"]].dropna()
    options = {"precision": 1e-13, "r_precision": 1e-16}
    fitted = CoxPHFitter().fit(rows, "time", "status", strata="silo", fit_options=options)
    found = pd.DataFrame(cox["coefficients"])
    assert list(found.term) == ["age", "sex[T.2]", "ph.ecog", "wt.loss"]
    expected = fitted.summary[["coef", "se(coef)", "p", "coef lower 95%", "coef upper 95%"]]
    np.testing.assert_allclose(found[["estimate", "standardError", "p", "low", "high"]], expected, rtol=1e-6)
    assert cox["logLikelihood"] == pytest.approx(fitted.log_likelihood_, rel=1e-10)
    assert cox["rows"] == len(rows)
    assert cox["dropped"] == 228 - len(rows)
    assert cox["events"] is None  # 1 censored row fewer


@pytest.mark.parametrize(
    ("change", "step", "message"),
    [
        ("status = status + 1", {}, r"InvalidEvent \(status must be 0 or 1"),
        ("time = time - 10", {}, "NegativeTime"),
        ("time = time", {"interval": 0.1}, "longer than 4096 intervals of 0.1"),
        ("age = silo / 3 + 2", {"formula": "sex + age"}, "age is the same within each silo"),
        ("age = 1 - status", {"formula": "sex + age"}, "separation: .* by age, so"),
        ("age = -time", {"formula": "age"}, "separation: .* by age, so"),
        ("status = status * (time < 14)", {"formula": "age"}, "fewer than 11 events"),
    ],
)
def test_refuses_with_one_message(tmp_path, change, step, message):
    with pytest.raises(ProgramError, match=message):
        run(tmp_path, lung().eval(change), **step)


def test_cox_with_a_cubic_in_the_year_of_birth(tmp_path):
    table = lung().assign(born=lambda rows: 6000 - rows.age)  # far enough from 0 to need another basis
    cox = run(tmp_path, table, LUNG | {"born": {}}, least=1, formula="born + I(born^2) + I(born^3)")["cox"]
    rows = table[["time", "status", "silo"]].assign(**{f"t{power}": (60 - table.age) ** power for power in (1, 2, 3)})
    options = {"precision": 1e-13, "r_precision": 1e-16}
    fitted = CoxPHFitter().fit(rows, "time", "status", strata="silo", fit_options=options)
    cube, (t1, t2, t3) = cox["coefficients"][2], fitted.params_
    assert (cube["estimate"], cube["standardError"]) == pytest.approx((t3, fitted.standard_errors_["t3"]), rel=1e-5)
    assert cox["coefficients"][0]["estimate"] == pytest.approx(t1 - 2 * 5940 * t2 + 3 * 5940**2 * t3, rel=1e-5)


@pytest.mark.parametrize(
    ("least", "times", "expected"),
    [(1, [10, 180, 360, 720], [10, 180, 360, 720]), (11, [180, 360], [180, 360]), (11, None, range(100, 601, 100))],
)
def test_survival_and_numbers_at_risk_at_common_times(tmp_path, least, times, expected):
    table = lung()
    for curve in run(tmp_path, table, least=least, by="sex", interval=1, times=times)["curves"]:
        rows, found = table[table.sex == curve["level"]], pd.DataFrame(curve["times"]).set_index("time")
        assert list(found.index) == list(expected)
        fitted, known = KaplanMeierFitter().fit(rows.time, rows.status, timeline=found.index), found.survival.notna()
        estimates = pd.concat([fitted.survival_function_, fitted.confidence_interval_], axis=1)
        np.testing.assert_allclose(found[known][["survival", "low", "high"]], estimates[known], rtol=1e-9)
        assert list(found.atRisk.dropna()) == [(rows.time > time).sum() for time in found.atRisk.dropna().index]
        has_number = found.filter(like="atRisk").notna().any(axis=1)
        assert known.all() if times else known.any() and known.equals(has_number)
        assert least > 1 or found.atRisk.notna().all()


def test_a_time_after_the_last_row_has_no_estimate(tmp_path):
    (curve,) = run(tmp_path, lung(), least=1, interval=1, times=[1e6])["curves"]
    assert curve["times"] == [{"time": 1e6, "survival": None, "low": None, "high": None, "atRisk": 0}]


def test_times_that_differ_by_floating_point_error_are_tied(tmp_path):
    typed = lung().assign(time=lambda it: np.ceil(it.time / 200) / 10)
    entry = 2000 + typed.age / 10
    computed = typed.assign(time=(entry + typed.time).round(1) - entry)
    assert computed.time.nunique() > typed.time.nunique()
    result = run(tmp_path, computed, least=1, formula="age", resolution=0.1)
    fitted = CoxPHFitter().fit(typed[["time", "status", "silo", "age"]], "time", "status", strata="silo")
    assert result["cox"]["logLikelihood"] == pytest.approx(fitted.log_likelihood_, rel=1e-8)
    assert result["exact"]
