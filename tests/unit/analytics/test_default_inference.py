"""A model that sets no option gets the right standard errors and intervals, or is refused."""

import numpy as np
import pandas as pd
import pytest
import statsmodels.api as sm
import statsmodels.formula.api as smf
from analyses import analyse, rounded
from scipy import stats

from umbel.analytics.report import text
from umbel.sdk.questions import ProgramError

COLUMNS = {"x": {}, "y": {}, "w": {}, "died": {}, "arm": {"levels": ["a", "b", "c"]}}


def patients(rows: int) -> pd.DataFrame:
    random = np.random.default_rng(3)
    x = random.normal(size=rows)
    columns = {"x": x, "y": x / 3 + random.normal(size=rows), "w": random.uniform(1, 4, rows)}
    columns |= {"died": random.integers(0, 2, rows), "arm": np.resize(["a", "b", "c"], rows)}
    return pd.DataFrame(columns).assign(silo=np.repeat(["north", "south", "west"], rows // 3))


@pytest.mark.parametrize(("run", "tolerance"), [(analyse, 1e-6), (rounded, 0.03)])
@pytest.mark.parametrize(("settings", "errors"), [({}, "HC0"), ({"robust": False}, "nonrobust")])
def test_a_weighted_model_has_robust_errors_by_default(tmp_path, run, tolerance, settings, errors):
    table = patients(900)
    step = {"formula": "died ~ x", "family": "Binomial", "weights": "w"} | settings
    slope = run(tmp_path, table, COLUMNS, {"glm": step})["steps"][0]["coefficients"][1]
    expected = smf.glm("died ~ x", table, family=sm.families.Binomial(), var_weights=table.w).fit(cov_type=errors)
    assert slope["standardError"] == pytest.approx(expected.bse["x"], rel=tolerance)


def test_a_linear_model_has_the_intervals_and_tests_of_least_squares(tmp_path):
    table = patients(180)
    result = analyse(tmp_path, table, COLUMNS, {"glm": {"formula": "y ~ x + arm"}})
    model = result["steps"][0]
    expected = smf.ols("y ~ x + arm", table).fit()
    slope = next(row for row in model["coefficients"] if row["term"] == "x")
    assert [slope["low"], slope["high"]] == pytest.approx(list(expected.conf_int().loc["x"]))
    assert slope["p"] == pytest.approx(expected.pvalues["x"])
    assert model["jointTests"][0]["p"] == pytest.approx(sm.stats.anova_lm(expected, typ=2)["PR(>F)"]["arm"], rel=0.01)
    assert "t tests and intervals with 176 df" in " ".join(text(result).split())


@pytest.mark.parametrize(("run", "published_rows"), [(rounded, 60), (analyse, 63 - 10)])
def test_an_interval_does_not_reveal_a_hidden_number_of_rows(tmp_path, run, published_rows):
    """The model has 61 of 63 rows. They are rounded to 60, or bounded by the 63 less the threshold of 11."""
    table = patients(63)
    table.loc[:1, "x"] = np.nan
    steps = {"describe": {"columns": ["w"]}}, {"glm": {"formula": "y ~ x"}}
    slope = run(tmp_path, table, COLUMNS, *steps, min_examples=11)["steps"][1]["coefficients"][1]
    error = slope["estimate"] / slope["z"]
    assert (slope["high"] - slope["estimate"]) / error == pytest.approx(stats.t.ppf(0.975, published_rows - 2))
    assert slope["p"] == pytest.approx(2 * stats.t.sf(abs(slope["z"]), published_rows - 2))
    if run is rounded:
        assert slope["pAtLeast"] <= smf.ols("y ~ x", table).fit().pvalues["x"] <= slope["pAtMost"]


@pytest.mark.parametrize("run", [analyse, rounded])
def test_a_response_of_zeros_and_ones_needs_a_family(tmp_path, run):
    table = patients(300)
    messages = set()
    for first_value in (1, 2):  # the message must not tell whether one patient has another value
        table.loc[0, "died"] = first_value
        with pytest.raises(ProgramError, match="`family` is missing") as raised:
            run(tmp_path, table, COLUMNS, {"glm": {"formula": "died ~ x"}}, min_examples=11)
        messages.add(str(raised.value))
    assert len(messages) == 1
    declared = run(tmp_path, patients(300), COLUMNS, {"glm": {"formula": "died ~ x", "family": "Gaussian"}})
    assert declared["steps"][0]["family"] == "Gaussian"
