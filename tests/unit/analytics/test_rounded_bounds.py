"""A rounded interval contains the exact one, and a rounded p is no smaller, as other libraries compute them."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pytest
import statsmodels.formula.api as smf
from analyses import rounded
from lifelines import CoxPHFitter, KaplanMeierFitter
from lifelines.statistics import multivariate_logrank_test, proportional_hazard_test
from scipy.stats import chi2_contingency
from statsmodels.stats.meta_analysis import combine_effects
from statsmodels.stats.oneway import anova_oneway

from umbel.analytics.describe.comparison import compared
from umbel.analytics.report import page, text
from umbel.analytics.report.wording import p_value
from umbel.analytics.rounded.bounds import weakest_test
from umbel.analytics.rounded.numbers import nearest, to_five

pytestmark = pytest.mark.filterwarnings("ignore:Starting with pandas version 4.0", "ignore:invalid value")
COLUMNS = {"arm": {"levels": [0, 1]}, "died": {"levels": [0, 1]}, "days": {}, "age": {}}
SURVIVAL = {"time": "days", "event": "died", "by": "arm", "resolution": 1}


def assert_covers(rows, limits, p_values):
    for row, (low, high), p in zip(rows, np.asarray(limits), p_values, strict=True):
        assert row["low"] <= low < high <= row["high"]
        assert row["high"] - row["low"] < 1.7 * (high - low)
        assert row["p"] >= p
        assert (row["p"] < 0.05) == (row["low"] * row["high"] > 0)


@pytest.mark.parametrize("seed", [0, 2, 4])
def test_no_result_of_a_trial_claims_more_than_the_exact_one(tmp_path, seed):
    random, rows = np.random.default_rng(seed), 150 + 60 * seed
    table = pd.DataFrame({"arm": random.integers(0, 2, rows), "silo": np.arange(rows) % 3})
    table["age"] = random.normal(60 + 2 * table.arm + 1.5 * table.silo, 10)
    death, end = random.exponential(500 * np.exp(seed / 4 - 0.4 * table.arm)), random.uniform(30, 700, rows)
    table = table.assign(days=np.ceil(np.minimum(death, end)), died=1 * (death < end))
    table = table.sort_values(["silo", "days", "died"])
    steps = {"describe": {"by": "arm", "columns": ["age", "died"], "tests": True}}, {"survival": SURVIVAL}
    steps += {"glm": {"formula": "died ~ arm + age"}}, {"survival": SURVIVAL | {"formula": "arm + age"}}
    described, curves, logistic, survival = rounded(tmp_path, table, COLUMNS, *steps, by_silo=True)["steps"]

    age, died = (column["test"]["p"] for column in described["columns"])
    assert age >= anova_oneway(table.age.to_numpy(), table.arm.to_numpy()).pvalue
    assert died >= chi2_contingency(pd.crosstab(table.arm, table.died), correction=False).pvalue
    [ages], silos = described["bySilo"], table.groupby("silo").age
    assert ages["heterogeneity"]["q"] <= combine_effects(silos.mean().to_numpy(), silos.sem().to_numpy() ** 2).q
    for own, mean, error in zip(ages["silos"], silos.mean(), silos.sem(), strict=True):
        assert own["low"] < mean - 1.96 * error < mean + 1.96 * error < own["high"]

    fit = smf.logit("died ~ arm + age", table).fit(disp=False)
    assert_covers(logistic["coefficients"], fit.conf_int(), fit.pvalues)
    table = table[["arm", "age", "days", "died", "silo"]]
    fit = CoxPHFitter().fit(table, "days", "died", strata="silo", fit_options={"precision": 1e-12})
    assert_covers(survival["cox"]["coefficients"], fit.confidence_intervals_, fit.summary.p)
    trends = proportional_hazard_test(fit, table, time_transform="identity").p_value
    assert all(own["p"] >= p for own, p in zip(survival["cox"]["proportionalHazards"], trends, strict=True))

    assert curves["logRank"]["p"] >= multivariate_logrank_test(table.days, table.arm, table.died).p_value
    for curve, (_, own) in zip(curves["curves"], table.groupby("arm"), strict=True):
        limits = KaplanMeierFitter().fit(own.days, own.died).confidence_interval_
        assert len(curve["points"]) > 10
        for point in curve["points"]:
            low, high = limits.loc[: point["time"]].iloc[-1]
            assert point["low"] <= low <= high <= point["high"]


def test_the_tests_of_a_table_allow_for_any_rounding():
    random = np.random.default_rng(0)
    for _ in range(150):
        groups, levels = random.integers(2, 5, 2)
        counts = random.integers(11, 50, (groups, levels))
        counts[0, 0] *= random.integers(2)
        summaries = [{"count": to_five(own.sum()), "counts": to_five(own).tolist()} for own in counts]
        found = weakest_test(compared({"groups": summaries}, tests=True)["test"], summaries)
        assert found["p"] >= chi2_contingency(counts, correction=False).pvalue

        values = [random.normal(random.normal(0, 0.4), random.uniform(0.5, 2), size) for size in counts[:, 1]]
        summaries = [
            {"count": to_five(len(own)), "mean": nearest(own.mean(), 0.2), "std": nearest(own.std(ddof=1), 0.2)}
            | {"step": 0.2}
            for own in values
        ]
        found = weakest_test(compared({"groups": summaries}, tests=True)["test"], summaries)
        assert found["p"] >= anova_oneway(values).pvalue


def test_counts_that_round_apart_do_not_make_a_trial_significant(tmp_path):
    """12 and 23 events of 600 are shown as 10 and 25. Their p is 0.06, and that of the rounded counts is 0.01."""
    table = pd.DataFrame({"arm": np.repeat([0, 1], 600), "died": np.repeat([1, 0, 1, 0], [12, 588, 23, 577])})
    table = table.assign(days=np.where(table.died, 9 + table.index % 600 * 9, 365), silo=table.index % 3, age=0)
    steps = {"describe": {"by": "arm", "columns": ["died"], "tests": True}}, {"glm": {"formula": "died ~ arm"}}
    result = rounded(tmp_path, table, COLUMNS, *steps, {"survival": SURVIVAL | {"formula": "arm"}})
    described, logistic, survival = result["steps"]
    effects = logistic["coefficients"][1], survival["cox"]["coefficients"][0]
    assert all(own["p"] > 0.059 for own in (described["columns"][0]["test"], survival["logRank"], *effects))
    assert all(own["low"] < 0 for own in effects)
    assert "1 df, p ≤ 0." in text(result)
    assert "Log-rank p ≤ 0." in page("trial", result)


@pytest.mark.parametrize(
    ("bound", "written"),
    [(0.0004, "<0.001"), (0.0501, "≤0.051"), (0.0995, "≤0.10"), (0.311, "≤0.32"), (0.99, "≤0.99"), (0.991, "n.s.")],
)
def test_a_bound_of_p_is_written_rounded_up(bound, written):
    assert p_value(bound, is_bound=True) == written


def test_equal_arms_are_reported_as_not_significant(tmp_path):
    arm = pd.DataFrame({"days": np.arange(1, 121), "died": np.arange(120) % 2, "silo": np.arange(120) % 3, "age": 0})
    table = pd.concat([arm.assign(arm=0), arm.assign(arm=1)], ignore_index=True)
    steps = {"describe": {"by": "arm", "columns": ["died"], "tests": True}}, {"survival": SURVIVAL | {"formula": "arm"}}
    result = rounded(tmp_path, table, COLUMNS, *steps)
    assert sum(line.endswith("   n.s.") for line in text(result).splitlines()) == 3  # with proportional hazards
    assert "Log-rank test: chi-squared at least 0, 1 df, not significant." in text(result)
    assert "Log-rank not significant" in page("trial", result)
    assert "≤1" not in page("trial", result)
