"""What a paper reports besides coefficients, against statsmodels, lifelines and scipy, and when it is suppressed."""

import itertools
import re

import numpy as np
import pandas as pd
import pytest
import statsmodels.api as sm
import statsmodels.formula.api as smf
from analyses import COHORT, analyse, cohort, contexts
from lifelines import CoxPHFitter
from scipy import stats
from statsmodels.stats.oneway import anova_oneway

from umbel import analytics
from umbel.analytics.report import frames, page, text
from umbel.sdk.questions import ProgramError, Refusal

pytestmark = pytest.mark.filterwarnings("ignore:Starting with pandas version 4.0 all arguments")  # in lifelines

COX = {"time": "days", "event": "died"}
LINEAR = {"glm": {"formula": "cost ~ age + stage + treated", "covariance": True}}


def test_two_groups_are_compared_as_in_scipy(tmp_path):
    table = cohort()
    step = {"by": "treated", "columns": ["age", "stage", "dead"], "tests": True}
    result = analyse(tmp_path, table, COHORT | {"dead": {"from": "died", "above": 0}}, {"describe": step})
    found = frames(result)["describe.comparisons"]
    others, treated = (rows for _, rows in table.groupby("treated"))
    numbers = ["statistic", "degreesOfFreedom", "p"]
    t = stats.ttest_ind(treated.age, others.age, equal_var=False)
    np.testing.assert_allclose(list(found.loc["age", numbers]), [t.statistic, t.df, t.pvalue])
    for name, source in (("stage", "stage"), ("dead", "died")):
        test = stats.chi2_contingency(pd.crosstab(table[source], table.treated), correction=False)
        np.testing.assert_allclose(list(found.loc[name, numbers]), [test.statistic, test.dof, test.pvalue])
        first, second = (pd.get_dummies(rows[source], dtype=float).iloc[:, :-1] for rows in (others, treated))
        gap, pooled = first.mean() - second.mean(), (first.cov(ddof=0) + second.cov(ddof=0)) / 2
        assert found.smd[name] == pytest.approx(np.sqrt(gap @ np.linalg.inv(pooled) @ gap))
    smd = (treated.age.mean() - others.age.mean()) / np.sqrt((treated.age.var() + others.age.var()) / 2)
    assert found.smd["age"] == pytest.approx(smd)
    assert re.search(rf"\nage +{smd:.3f} +<0.001\n", text(result))


def test_more_groups_get_the_largest_difference_and_an_empty_one_does_not_count(tmp_path):
    table, columns = cohort(), COHORT | {"stage": {"levels": ["0", "I", "II", "III"]}, "one": {"levels": [1, 2]}}
    step = {"by": "stage", "columns": ["cost", "stage", "one"]}
    steps = {"describe": step | {"tests": True}}, {"describe": step}
    tested, plain = (own["columns"] for own in analyse(tmp_path, table.assign(one=1), columns, *steps)["steps"])
    cost, _, constant = tested
    expected = anova_oneway(table.cost, table.stage)
    np.testing.assert_allclose(cost["test"]["statistic"], expected.statistic)
    np.testing.assert_allclose(cost["test"]["p"], expected.pvalue)
    pairs = itertools.combinations((costs for _, costs in table.groupby("stage").cost), 2)
    largest = max(abs(a.mean() - b.mean()) / np.sqrt((a.var() + b.var()) / 2) for a, b in pairs)
    assert [column["smd"] for column in plain] == [pytest.approx(largest), None, 0]
    assert "test" not in plain[0]
    assert constant["test"] is None


def test_no_comparison_uses_a_suppressed_number(tmp_path):
    table = cohort()
    table.loc[:2, "age"] = None
    table.loc[table.query("stage == 'III' and treated == 1").index[4:], "stage"] = "I"
    result = analyse(
        tmp_path, table, COHORT, {"describe": {"by": "treated", "columns": ["age", "stage"], "tests": True}}
    )
    age, stage = result["steps"][0]["columns"]
    assert (age["test"], stage["test"], stage["smd"]) == (None, None, None)
    assert re.search(r"\nage +0\.\d+ +\*\n", text(result))


def test_a_percentile_at_zero_is_not_written_as_a_tiny_number(tmp_path):
    table = cohort(60).assign(cost=[*range(-8, 0), *[0] * 30, *range(1, 23)], age=[0] * 55 + [1, 2, 3, 4, 5])
    result = analyse(tmp_path, table, COHORT, {"describe": {"columns": ["cost", "age"]}})
    assert "≤0" in text(result)
    assert "e-300" not in page("job", result)


@pytest.mark.parametrize("step", [{}, {"robust": True}, {"adjustForSilo": True}, {"offset": "w"}])
@pytest.mark.parametrize(("response", "family"), [("cost", "Gaussian"), ("died", "Binomial"), ("visits", "Poisson")])
def test_covariance_fit_and_joint_test_equal_statsmodels(tmp_path, response, family, step):
    table, formula = cohort(), f"{response} ~ age + stage"
    step = step | {"covariance": True, "auc": family == "Binomial"}
    found = frames(analyse(tmp_path, table, COHORT, {"glm": {"formula": formula, "family": family} | step}))
    if "adjustForSilo" in step:
        formula += " + C(silo)"
    offset = table.w if "offset" in step else np.zeros(len(table))
    model = smf.glm(formula, table, family=getattr(sm.families, family)(), offset=offset)
    expected = model.fit(cov_type="HC0" if "robust" in step else "nonrobust", tol=1e-13)
    names, fit = found["glm"].index, found["glm.fit"].value
    np.testing.assert_allclose(found["glm.covariance"], expected.cov_params().loc[names, names], rtol=1e-6)
    assert [fit.aic, fit.logLikelihood] == pytest.approx([expected.aic, expected.llf])
    test = expected.wald_test_terms(scalar=True).table.loc["stage"]
    p = test.pvalue
    if family == "Gaussian" and "robust" not in step:
        least_squares = smf.ols(formula, table.assign(cost=table.cost - offset)).fit()
        p = sm.stats.anova_lm(least_squares, typ=2)["PR(>F)"]["stage"]
    np.testing.assert_allclose(found["glm.jointTests"], [[test.statistic, 2, p]], rtol=1e-5)
    if family == "Gaussian":
        assert fit.rSquared == pytest.approx(smf.ols(formula, table.assign(cost=table.cost - offset)).fit().rsquared)
    if family == "Binomial":
        assert abs(fit.auc - area(expected.fittedvalues, table.died)) <= fit.aucMaxError <= 0.005


def area(predicted, outcome):
    events, others = (predicted[outcome == value].round(12) for value in (1, 0))
    return stats.mannwhitneyu(events, others).statistic / len(events) / len(others)


def test_the_auc_of_tied_predictions_and_the_fit_of_a_weighted_model(tmp_path):
    table = cohort()
    steps = {"glm": {"formula": "treated ~ stage", "auc": True}}, {"glm": {"formula": "cost ~ age", "weights": "w"}}
    tied, weighted = analyse(tmp_path, table, COHORT, *steps)["steps"]
    expected = area(table.groupby("stage").treated.transform("mean"), table.treated)
    assert (tied["auc"], tied["aucMaxError"]) == (round(expected, 3), 0.001)
    assert weighted["rSquared"] == pytest.approx(smf.wls("cost ~ age", table, weights=table.w).fit().rsquared)
    assert "aic" not in weighted


def test_a_spline_is_shown_by_its_effects_and_tests(tmp_path):
    table, spline = cohort(), "spline(age, 45, 55, 65, 75)"
    steps = [{"glm": {"formula": f"treated ~ {spline} {sign} w", "covariance": True}} for sign in "+*"]
    result = analyse(tmp_path, table, COHORT, *steps)
    natural = "cr(age, knots=[55, 65], lower_bound=45, upper_bound=75)"  # its coefficients are the values at the knots
    expected = smf.logit(f"treated ~ 0 + {natural} + w", table).fit(disp=0)
    at_45, at_55, at_65, at_75, _ = np.eye(5)  # each selects one coefficient; the last is that of w
    contrasts = np.array([at_45, at_65, at_75]) - at_55
    curvature = np.diff([at_45, at_55, at_65, at_75], 2, axis=0)
    found = frames(result)
    effects = expected.t_test(contrasts)
    np.testing.assert_allclose(found["glm.splines"][["estimate", "standardError"]].T, [effects.effect, effects.sd])
    tests = [expected.wald_test(lines, scalar=True).pvalue for lines in (contrasts, curvature)]
    np.testing.assert_allclose(found["glm.jointTests"].p, tests, rtol=1e-6)
    assert "glm2.splines" not in found
    assert re.search(rf"age: 75 vs 55 .* {np.exp(effects.effect[2]):.2f} \(", text(result))
    assert not re.search(r"spline\(age\): \d.* to ", text(result))
    drawn = "".join(re.findall("<svg.*?</svg>", page("job", result)))
    assert "age: 75 vs 55" in drawn
    assert "spline(" not in drawn


def test_the_summaries_of_a_cox_model_equal_lifelines(tmp_path):
    table = cohort()
    found = frames(analyse(tmp_path, table, COHORT, {"survival": COX | {"formula": "age + stage", "covariance": True}}))
    expected = cox(table, "age + stage")
    np.testing.assert_allclose(found["survival.cox.covariance"], expected.variance_matrix_, rtol=1e-5)
    assert found["survival.cox.fit"].value.aic == pytest.approx(expected.AIC_partial_)
    slopes, covariance = expected.params_.to_numpy()[1:], expected.variance_matrix_.to_numpy()[1:, 1:]
    statistic = slopes @ np.linalg.solve(covariance, slopes)
    assert found["survival.cox.jointTests"].statistic.item() == pytest.approx(statistic, rel=1e-5)


def cox(table, formula, **options):
    exact = {"precision": 1e-12, "r_precision": 1e-15}
    return CoxPHFitter().fit(table, "days", "died", formula=formula, strata="silo", fit_options=exact, **options)


def test_weighted_cox_with_ties_has_the_variance_of_the_infinitesimal_jackknife(tmp_path):
    """lifelines' own robust errors ignore ties. Here there are six kinds of rows, whose influence is measured."""
    kinds = pd.DataFrame({"days": [1, 1, 2, 2, 2, 3], "died": [1, 1, 1, 0, 1, 0], "age": [3, 1, 2, 4, 0, 1.0]})
    kinds["w"], copies = np.array([1, 2, 3, 1, 2, 4]) * 10**4, 3
    table = pd.concat([kinds.assign(silo=silo) for silo in range(copies)]).reset_index(names="kind")
    steps = [{"survival": COX | {"formula": "age", "weights": "w", "robust": robust}} for robust in (None, False)]
    found = frames(analyse(tmp_path, table, {name: {} for name in kinds}, *steps, min_examples=1))
    expected = cox(table, "age", weights_col="w")
    np.testing.assert_allclose(found["survival2.cox"].iloc[:, :2], expected.summary[["coef", "se(coef)"]], rtol=1e-6)
    moved = [cox(table.assign(w=table.w + (table.kind == at)), "age", weights_col="w").params_.age for at in range(6)]
    influence = (np.array(moved) - expected.params_.age) * kinds.w / copies
    assert found["survival.cox"].standardError.age == pytest.approx(np.sqrt(copies * influence @ influence), rel=1e-3)


@pytest.mark.parametrize(("weight", "message"), [(-1, "NegativeWeight"), (1e5, "a row has a leverage")])
def test_a_bad_weight_in_a_cox_model(tmp_path, weight, message):
    table = cohort()
    table.loc[0, "w"] = weight
    with pytest.raises(ProgramError, match=message):
        analyse(tmp_path, table, COHORT, {"survival": COX | {"formula": "age", "weights": "w"}})


def test_a_step_that_does_not_ask_for_them_sends_no_further_counts(tmp_path):
    step = {"glm": {"formula": "treated ~ age + stage"}}
    model = analyse(tmp_path, cohort(), COHORT, step)["steps"][0]
    assert not {"auc", "covariance"} & model.keys()
    test = smf.logit(step["glm"]["formula"], cohort()).fit(disp=0).wald_test_terms(scalar=True).table.loc["stage"]
    assert model["jointTests"][0]["statistic"] == float(f"{test.statistic:.3g}")
    silo = contexts(tmp_path, cohort(), COHORT, [step])[0]
    with pytest.raises(Refusal, match="NotApproved"):
        analytics.app.term_tables(silo, step=0, splits={})
    with pytest.raises(Refusal, match="NotApproved"):
        analytics.app.glm_ranks(silo, step=0, fitted={}, edges=np.arange(2))


def products(model):
    """Returns X'X, as a reader computes it."""
    names = [row["term"] for row in model["coefficients"]]
    return pd.DataFrame(np.linalg.inv(model["covariance"]) * model["dispersion"], names, names)


@pytest.mark.parametrize("stage", ["I", "III"])
@pytest.mark.parametrize("coding", [{"levels": [0, 1]}, {}, {"compute": "2008 - raw"}, {"compute": "raw * w"}])
def test_a_covariance_matrix_that_has_a_small_cell_is_suppressed(tmp_path, stage, coding):
    table, columns = cohort(), COHORT | {"treated": coding, "raw": {"from": "treated"}}
    assert analyse(tmp_path, table, columns, LINEAR)["steps"][0]["covariance"]
    table.loc[table[(table.stage == stage) & (table.treated == 1)].index[3:], "treated"] = 0
    result = analyse(tmp_path, table, columns, LINEAR)
    assert result["steps"][0]["covariance"] is None
    assert "11 rows: the covariance matrix." in " ".join(text(result).split())
    if stage == "III" and not coding:
        shown = analyse(tmp_path, table, columns, LINEAR, min_examples=1)["steps"][0]
        assert products(shown).loc["stage[T.III]", "treated"] == pytest.approx(3)


def test_the_fit_does_not_give_the_number_of_a_few_dropped_rows(tmp_path):
    table = cohort()
    table.loc[30, "age"] = None
    _, model = analyse(tmp_path, table, COHORT, {"describe": {"columns": ["cost"]}}, LINEAR)["steps"]
    assert [model[key] for key in ("rows", "rSquared", "covariance", "aic", "logLikelihood")] == [None] * 5
