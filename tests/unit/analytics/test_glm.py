"""The step `glm`, against statsmodels on the pooled rows."""

import math

import numpy as np
import pandas as pd
import pytest
import statsmodels.api as sm
import statsmodels.formula.api as smf
from analyses import PENGUINS, analyse, penguins

from umbel.sdk.questions import ProgramError

COLUMNS = PENGUINS | {"male": {}, "visits": {}, "share": {}, "extra": {}}


@pytest.fixture
def table():
    rows, random = penguins(), np.random.default_rng(0)
    visits = random.poisson(rows.bill_depth_mm.fillna(17) * np.where(rows.island == "Dream", 0.3, 0.2))
    share = random.binomial(visits + 1, 0.4) / (visits + 1)
    return rows.assign(male=rows.sex.map({"female": 0, "male": 1}), visits=visits, share=share, extra=visits + 1)


def fit(folder, table, columns=COLUMNS, **step):
    return analyse(folder, table, columns, {"glm": step})["steps"][0]


def assert_equal(result, expected, renamed=None):
    found = pd.DataFrame(result["coefficients"]).set_index("term").rename(index=renamed or {})
    names = [
        it for it in expected.params.index if "silo" not in it and not (result["adjustForSilo"] and it == "Intercept")
    ]
    assert sorted(found.index) == sorted(names)
    columns = {"estimate": expected.params, "standardError": expected.bse, "z": expected.tvalues}
    for name, values in (columns | {"low": expected.conf_int()[0], "high": expected.conf_int()[1]}).items():
        np.testing.assert_allclose(found[name][names], values[names], rtol=1e-8, err_msg=name)
    np.testing.assert_allclose(found.p[names], expected.pvalues[names], rtol=1e-6, atol=1e-300)
    assert result["deviance"] == pytest.approx(expected.deviance, rel=1e-8)
    assert result["rows"] == expected.nobs


def pooled(formula, table, family="Gaussian", *, robust=False, **options):
    model = smf.glm(formula, table, family=getattr(sm.families, family)(), **options)
    errors = {"cov_type": "HC0" if robust else "nonrobust", "use_t": family == "Gaussian" and not robust}
    return model.fit(model.fit().params, tol=1e-13, maxiter=5, **errors)


@pytest.mark.parametrize("adjusted", [False, True])
@pytest.mark.parametrize("robust", [False, True])
@pytest.mark.parametrize(
    ("family", "formula", "weighted"),
    [
        ("Gaussian", "body_mass_g ~ flipper_length_mm + species * sex", False),
        ("Gaussian", "body_mass_g ~ bill_depth_mm * species", True),
        ("Binomial", "male ~ bill_depth_mm + body_mass_g + C(species)", False),
        ("Binomial", "share ~ bill_depth_mm + island", True),
        ("Poisson", "visits ~ island + body_mass_g", True),
    ],
)
def test_equals_statsmodels(tmp_path, table, family, formula, weighted, robust, adjusted):
    step, options, rows = {"robust": robust, "adjustForSilo": adjusted}, {}, table.dropna(subset="body_mass_g")
    if weighted:
        step |= {"weights": "extra", "offset": "log(bill_length_mm)"}
        options = {"var_weights": rows.extra, "offset": np.log(rows.bill_length_mm)}
    result = fit(tmp_path, table, formula=formula, family=family, **step)
    if adjusted:
        formula += " + C(silo)"
    assert_equal(result, pooled(formula, rows, family, robust=robust, **options))
    assert result["silos"] == 3


@pytest.mark.parametrize(
    "terms",
    [
        *("0 + species + sex", "species + sex - 1", "species + species:year", "(sex + year) * species", "1"),
        *("species:sex", "0 + species:sex", "sex + species:sex", "year:species + year:sex", "year + year:species:sex"),
    ],
)
def test_codes_levels_as_statsmodels_does(tmp_path, table, terms):
    table = table.assign(year=table.year - 2008)
    assert_equal(fit(tmp_path, table, formula=f"body_mass_g ~ {terms}"), pooled(f"body_mass_g ~ {terms}", table))


def test_logarithms_and_powers(tmp_path, table):
    result = fit(tmp_path, table, formula="log(body_mass_g) ~ log(bill_length_mm) + I(bill_depth_mm^2)")
    expected = pooled("np.log(body_mass_g) ~ np.log(bill_length_mm) + I(bill_depth_mm ** 2)", table)
    renamed = {"log(bill_length_mm)": "np.log(bill_length_mm)", "I(bill_depth_mm^2)": "I(bill_depth_mm ** 2)"}
    assert_equal(result, expected, renamed)


def test_a_spline_spans_the_natural_cubic_splines(tmp_path, table):
    result = fit(tmp_path, table, formula="body_mass_g ~ spline(bill_length_mm, 30, 40, 47, 60)")
    basis = "cr(bill_length_mm, knots=[40, 47], lower_bound=30, upper_bound=60)"
    expected = pooled(f"body_mass_g ~ 0 + {basis}", table.dropna(subset="body_mass_g"))
    assert result["deviance"] == pytest.approx(expected.deviance, rel=1e-10)


def test_a_response_with_levels_is_binomial(tmp_path, table):
    result = fit(tmp_path, table, formula="sex ~ body_mass_g")
    assert result["family"] == "Binomial"
    assert result["event"] == "male"
    assert result["dropped"] == 11
    assert_equal(result, pooled("male ~ body_mass_g", table, "Binomial"))


def test_a_filter_that_removes_the_reference_level(tmp_path, table):
    result = fit(tmp_path, table, formula="body_mass_g ~ species", where="species != 'Adelie' and body_mass_g > 3300")
    assert_equal(result, pooled("body_mass_g ~ species", table.query("species != 'Adelie' and body_mass_g > 3300")))
    assert result["references"] == {"species": "Chinstrap"}


def test_a_timestamp_keeps_its_digits(tmp_path, table):
    shifted = fit(tmp_path, table.assign(extra=table.extra + 1_700_000_000), formula="male ~ extra", family="Binomial")
    expected, slope = pooled("male ~ extra", table, "Binomial"), shifted["coefficients"][1]
    assert (slope["estimate"], slope["standardError"]) == pytest.approx(
        (expected.params.extra, expected.bse.extra), 1e-8
    )


def test_a_silo_with_few_complete_rows_contributes_none(tmp_path, table):
    table.loc[table.index[4:14], "silo"] = 0
    result = fit(tmp_path, table, formula="body_mass_g ~ bill_depth_mm")
    assert_equal(result, pooled("body_mass_g ~ bill_depth_mm", table.query("silo > 0")))
    assert (result["silos"], result["dropped"]) == (3, None)


def test_adjustment_leaves_out_a_silo_with_one_outcome(tmp_path, table):
    table.loc[table.query("male == 1").index[::8], "silo"] = 0
    result = fit(tmp_path, table, formula="sex ~ body_mass_g", adjustForSilo=True)
    assert_equal(result, pooled("male ~ body_mass_g + C(silo)", table.query("silo > 0"), "Binomial"))


def test_rows_do_not_give_away_a_few_missing_values(tmp_path, table):
    steps = {"describe": {"columns": ["body_mass_g"]}}, {"glm": {"formula": "body_mass_g ~ species"}}
    described, model = analyse(tmp_path, table, COLUMNS, *steps)["steps"]
    assert described["rows"] == 344
    assert model["rows"] is None
    assert model["rowsAtLeast"] == 334


@pytest.mark.parametrize(
    ("extra", "step", "message"),
    [
        ("male * 2 - 1", {"formula": "sex ~ extra + year"}, r"step 1 \(glm\): separation: .* by extra, so"),
        ("male * (year == 2007)", {"formula": "sex ~ body_mass_g + extra"}, "separation: .* by extra, so"),
        ("male * (visits > 4)", {"formula": "sex ~ extra", "adjustForSilo": True}, "separation: .* by extra, so"),
        ("visits * male", {"formula": "extra ~ sex", "family": "Poisson"}, r"separation: .* by sex\[T.male\]"),
        ("year - visits / 3", {"formula": "sex ~ year + share + visits + extra"}, "extra follows from year, visits;"),
        ("year * 0 + 0.1", {"formula": "sex ~ extra"}, "collinearity: extra is the same in all rows"),
        ("year / 7", {"formula": "sex ~ extra", "adjustForSilo": True}, "extra is the same within each silo"),
        ("body_mass_g > 6000", {"formula": "sex ~ extra"}, "extra singles out fewer than 11 rows"),
        ("body_mass_g > 6000", {"formula": "extra ~ year"}, "extra is the same in all but fewer than 11 rows"),
        ("year", {"formula": "sex ~ species", "where": "bill_length_mm < 45"}, "11 rows have species = Chinstrap"),
        ("year", {"formula": "sex ~ visits", "where": "year > 2007"}, "only 2 of the silos have at least 11"),
        ("year", {"formula": "extra ~ sex", "family": "Binomial"}, r"InvalidResponse \(extra must be 0 or 1"),
        ("visits - 1", {"formula": "extra ~ sex", "family": "Poisson"}, "InvalidResponse"),
        ("visits - 1", {"formula": "sex ~ year", "weights": "extra"}, "NegativeWeight"),
        ("year", {"formula": "sex ~ log(visits)"}, r"NotPositive \(log\(visits\)"),
        ("year", {"formula": "sex ~ species * island * share * visits * extra"}, "TooManyParameters"),
    ],
)
def test_refuses_with_one_message(tmp_path, table, extra, step, message):
    with pytest.raises(ProgramError, match=message):
        fit(tmp_path, table.assign(extra=table.eval(extra).astype(float)), **step)


def years(rows=900):
    random = np.random.default_rng(1)
    year, x = random.integers(2000, 2020, rows), random.normal(size=rows)
    trend = 0.003 * (year - 2008.0) ** 3 - 0.2 * (year - 2008) + x / 2
    ill = 1 * (random.logistic(size=rows) < trend)
    return pd.DataFrame({"year": year, "x": x, "y": trend + random.normal(size=rows), "ill": ill}).assign(
        silo=np.arange(rows) % 3, t=year - 2010
    )


@pytest.mark.parametrize(
    ("response", "step"),
    [
        ("y", {}),
        ("y", {"adjustForSilo": True, "robust": True}),
        ("ill", {"family": "Binomial"}),
        ("ill", {"family": "Binomial", "adjustForSilo": True}),
    ],
)
def test_a_cubic_in_the_calendar_year(tmp_path, response, step):
    """The reference is fitted in t = year - 2010, and expanded by the binomial theorem."""
    table, columns = years(), {"year": {}, "x": {}, "y": {}, "ill": {}}
    result = fit(tmp_path, table, columns, formula=f"{response} ~ year + I(year^2) + I(year^3) + x", **step)
    formula = f"{response} ~ t + I(t ** 2) + I(t ** 3) + x"
    if "adjustForSilo" in step:
        formula += " + C(silo)"
    expected = pooled(formula, table, step.get("family", "Gaussian"), robust="robust" in step)
    names = ["Intercept", "t", "I(t ** 2)", "I(t ** 3)", "x"]
    # statsmodels fits powers of t = year - 2010. The binomial theorem turns them into powers of the year.
    expand = np.eye(5)
    expand[:4, :4] = [[math.comb(power, k) * (-2010.0) ** (power - k) for power in range(4)] for k in range(4)]
    errors = np.sqrt(np.diag(expand @ expected.cov_params().loc[names, names].to_numpy() @ expand.T))
    found = pd.DataFrame(result["coefficients"])
    first = 1 if "adjustForSilo" in step else 0  # such a model publishes no intercept
    np.testing.assert_allclose(found.estimate, (expand @ expected.params[names].to_numpy())[first:], rtol=1e-6)
    np.testing.assert_allclose(found.standardError, errors[first:], rtol=1e-6)


@pytest.mark.parametrize(
    ("year", "message"),
    [
        (lambda table: 2000 + table.year % 3 * 7, r"collinearity: I\(year\^\d\) follows from year"),
        (lambda table: (2000 + table.year % 3 * 7).where(table.index > 2, 2019), "fewer than 11 rows are singled out"),
    ],
    ids=["three years", "three rows in a fourth year"],
)
def test_a_cubic_needs_four_years_with_enough_rows(tmp_path, year, message):
    with pytest.raises(ProgramError, match=message):
        fit(tmp_path, years().assign(year=year), {"year": {}, "y": {}}, formula="y ~ year + I(year^2) + I(year^3)")


def test_a_gaussian_fit_does_not_depend_on_the_unit_of_the_response(tmp_path, table):
    slope = fit(tmp_path, table.assign(share=table.share * 1e-12), formula="share ~ visits")["coefficients"][1]
    expected = pooled("share ~ visits", table)
    assert slope["estimate"] * 1e12 == pytest.approx(expected.params["visits"])
    assert slope["p"] == pytest.approx(expected.pvalues["visits"])
