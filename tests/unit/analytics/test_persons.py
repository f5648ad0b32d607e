"""If a site names the column that identifies a person, thresholds count persons, and errors are clustered."""

import json
from dataclasses import replace

import numpy as np
import pandas as pd
import pytest
import statsmodels.api as sm
import statsmodels.formula.api as smf
from analyses import analyse, contexts, rounded
from lifelines import CoxPHFitter

from umbel import analytics
from umbel.analytics.report import page, text
from umbel.analytics.rounded import numbers
from umbel.core.questions.in_process import run_in_process
from umbel.sdk.questions import SilosRefused
from umbel.tables import store
from umbel.tables.errors import TableError
from umbel.tables.settings import TableSettings
from umbel.tables.table import Table

pytestmark = pytest.mark.filterwarnings("ignore:Starting with pandas version 4.0")  # in lifelines
COLUMNS = {"x": {}, "y": {}, "days": {}, "ill": {"levels": [0, 1]}, "kind": {"levels": ["a", "b", "rare"]}}


def visits(persons=150, each=4):
    """The visits of a person resemble each other, and are spread over the file."""
    random, person = np.random.default_rng(3), np.tile(np.arange(persons), each)
    frailty, x = random.normal(size=(2, persons))[:, person]
    x += random.normal(0, 0.3, len(x))
    table = pd.DataFrame({"id": [f"P-{number}" for number in person], "silo": person % 3, "x": x})
    table["y"], table["ill"] = (
        x + frailty + random.normal(size=len(x)),
        1 * (random.logistic(size=len(x)) < x + frailty),
    )
    table["days"] = random.exponential(100 * np.exp(-0.5 * x - frailty))
    return table.assign(kind=np.array(["a", "b"])[person // 3 % 2])


def with_frequent_patient(**values):
    table = visits()
    return pd.concat([table, table[:24].assign(id="P-frequent", silo=0, **values)])


@pytest.fixture
def unrounded(monkeypatch):
    """Shows the estimates before rounding, with many batches in each silo."""
    monkeypatch.setattr(numbers, "step_above", lambda least: 0.0)
    monkeypatch.setattr(store, "BATCH_ROWS", 64)


@pytest.mark.usefixtures("unrounded")
@pytest.mark.parametrize("own_intercepts", [False, True])
@pytest.mark.parametrize(("response", "family"), [("y", "Gaussian"), ("ill", "Binomial")])
def test_clustered_errors_equal_statsmodels(tmp_path, response, family, own_intercepts):
    table, formula = visits(), f"{response} ~ kind + x"
    step = {"glm": {"formula": formula, "adjustForSilo": own_intercepts}}
    [found] = rounded(tmp_path, table, COLUMNS, step, person="id")["steps"]
    if own_intercepts:
        formula += " + C(silo)"
    model = smf.glm(formula, table, family=getattr(sm.families, family)())
    fit = model.fit(cov_type="cluster", cov_kwds={"groups": pd.factorize(table.id)[0]}, tol=1e-12)
    for row in found["coefficients"]:
        assert (row["estimate"], row["standardError"]) == pytest.approx((fit.params[row["term"]], fit.bse[row["term"]]))
    assert found["rows"] == 600
    assert found["persons"] == 150
    assert found["clustered"] is True
    assert "aic" not in found


@pytest.mark.usefixtures("unrounded")
def test_clustered_errors_equal_lifelines(tmp_path):
    table, step = visits(), {"survival": {"time": "days", "event": "ill", "by": "kind", "formula": "x + y"}}
    result = rounded(tmp_path, table, COLUMNS, step, person="id")
    fit = CoxPHFitter().fit(table.drop(columns="kind"), "days", "ill", strata="silo", cluster_col="id")
    [found] = result["steps"]
    errors = [row["standardError"] for row in found["cox"]["coefficients"]]
    assert errors == pytest.approx(fit.standard_errors_.tolist(), rel=1e-4)
    assert found["logRank"] is None
    assert {point["low"] for point in found["curves"][0]["points"]} == {None}
    assert "clustered by person" in text(result)
    assert "<polygon" not in page("visits", result)


def test_one_patient_with_many_visits_is_no_group(tmp_path):
    table = with_frequent_patient(kind="rare", y=np.arange(400.0, 424), ill=[0, 1] * 12)
    steps = [
        {"describe": {"by": "kind", "tests": True, "crosstabs": [{"rows": "kind", "columns": "ill"}]}},
        {"glm": {"formula": "y ~ kind + x"}},
        {"survival": {"time": "days", "event": "ill", "by": "kind"}},
    ]
    by_rows, by_persons = (rounded(tmp_path, table, COLUMNS, *steps, person=person) for person in (None, "id"))
    rare = COLUMNS["kind"]["levels"].index("rare")
    for result, is_hidden in (by_rows, False), (by_persons, True):
        described, model, curves = result["steps"]
        healthy, ill, _missing = described["crosstabs"][0]["counts"][rare]
        of_rare_group = {
            "rows": described["groups"][rare]["rows"],
            "mean": described["columns"][1]["groups"][rare].get("mean"),
            "healthy": healthy,
            "ill": ill,
            "coefficient": model["coefficients"][rare]["estimate"],
            "curve": curves["curves"][rare]["rows"],
        }
        for name, value in of_rare_group.items():
            assert (value is None) == is_hidden, name
    assert "mean" not in by_persons["steps"][0]["columns"][1]["all"], "that patient would dominate it"
    assert "Rows were counted, and not persons" in " ".join(text(by_rows).split())
    assert "About 625 rows of 150 persons" in text(by_persons)
    assert "No tests: they need independent rows" in page("visits", by_persons)
    assert "P-" not in json.dumps(by_persons)


def test_a_percentile_and_a_bin_need_enough_persons(tmp_path):
    table = visits()
    table = pd.concat([table, *[table[:24].assign(id=f"P-top{at}", silo=0, y=table.y[:24] + 9) for at in range(3)]])
    step = {"describe": {"columns": ["y"]}}
    for person, is_hidden in (None, False), ("id", True):
        summary = rounded(tmp_path, table, COLUMNS, step, person=person)["steps"][0]["columns"][0]["all"]
        assert (summary["percentiles"][-1]["value"] is None) == is_hidden
        assert (summary["histogram"][-1]["count"] is None) == is_hidden


def test_a_curve_ends_with_its_last_eleven_persons(tmp_path):
    table, step = (
        with_frequent_patient(days=5000, ill=0),
        {"survival": {"time": "days", "event": "ill", "interval": 10}},
    )
    [curve] = rounded(tmp_path, table, COLUMNS, step, person="id")["steps"][0]["curves"]
    assert curve["points"][-1]["time"] == np.ceil(table.groupby("id").days.max().nlargest(11).min() / 10) * 10


def test_a_model_that_fits_one_person_is_refused(tmp_path):
    steps = {"describe": {"columns": ["kind"]}}, {"glm": {"formula": "y ~ x"}}
    result = rounded(tmp_path, with_frequent_patient(x=999), COLUMNS, *steps, person="id")
    assert "a person has a leverage of 0.95" in result["steps"][1]["failed"]


def test_a_silo_needs_enough_persons(tmp_path):
    table = pd.concat([visits(), visits(3, 20).assign(silo=3)])
    steps = {"describe": {"correlations": True}}, {"glm": {"formula": "y ~ x"}}
    steps += ({"survival": {"time": "days", "event": "ill", "formula": "x"}},)
    described, model, survival = rounded(tmp_path, table, COLUMNS, *steps, person="id")["steps"]
    for step in (described, model, survival, survival["cox"]):
        assert (step["silos"], step["rows"]) == (3, 600)


@pytest.mark.usefixtures("unrounded")
def test_a_silo_without_identifiers_counts_rows(tmp_path):
    table = visits()
    first, *others = contexts(tmp_path, table, COLUMNS, [{"glm": {"formula": "y ~ x"}}], {"results": "Rounded"})
    silos = [replace(first, table={"allowRoundedResults": True})]
    silos += [replace(silo, table={"allowRoundedResults": True, "person": "id"}) for silo in others]
    result = run_in_process(analytics.program, analytics.app, silos).result
    clusters = pd.factorize(table.id.where(table.silo > 0, table.index.astype(str)))[0]
    fit = smf.ols("y ~ x", table).fit(cov_type="cluster", cov_kwds={"groups": clusters})
    assert result["steps"][0]["coefficients"][1]["standardError"] == pytest.approx(fit.bse.x)
    said = " ".join(text(result).split())
    assert "Some silos do not identify persons" in said
    assert "About 600 rows, from" in said
    assert "clustered by person only in the 2 of 3 silos with identifiers" in said


def test_a_quartile_of_few_persons_is_explained(tmp_path):
    result = rounded(tmp_path, visits(36), COLUMNS, {"describe": {"columns": ["x"]}}, person="id")
    assert "[*, *]" in text(result)
    assert "* Suppressed" in text(result)


def test_one_row_for_each_person_changes_no_number(tmp_path):
    table, steps = visits(each=1), ({"glm": {"formula": "y ~ x"}}, {"survival": {"time": "days", "event": "ill"}})
    by_rows, by_persons = (rounded(tmp_path, table, COLUMNS, *steps, person=it)["steps"] for it in (None, "id"))
    assert [{key: found[key] for key in step} for step, found in zip(by_rows, by_persons, strict=True)] == by_rows


def test_exact_results_do_not_count_persons_and_are_refused(tmp_path):
    with pytest.raises(SilosRefused, match=r"RulesNotAllowed .*set spec.analysis.results: Rounded"):
        analyse(tmp_path, visits(), COLUMNS, {"describe": {}}, table={"person": "id"})
    settings = TableSettings.model_validate({"person": "id", "allowRoundedResults": True})
    assert "rulesApplyTo" in settings.refusal({"results": "Rounded", "rulesApplyTo": "Sum"})


@pytest.mark.parametrize(
    ("content", "columns", "said"),
    [
        ("id,x\nA7,1\n,2\n", {"x": {}}, "row 3, column id: the person's identifier is missing"),
        ("patient,x\nA7,1\n", {"x": {}}, "there is no column 'id'; set `person`"),
        ("id,x\n7,1\n", {"y": {"from": "ID"}}, "ID identifies a person, so no job may use it"),
    ],
)
def test_faults_of_the_identifier(tmp_path, content, columns, said):
    (path := tmp_path / "t.csv").write_text(content)
    with pytest.raises(TableError) as caught:
        Table.open(path, columns, {"person": "id"})
    assert said in caught.value.text
    assert not any(map(str.isdigit, caught.value.public))


def test_an_identifier_is_the_same_as_a_number_and_as_text(tmp_path):
    pd.DataFrame({"id": [12, "12", " 12 ", "012"], "x": [5, 1, 7, 2]}).to_excel(
        path := tmp_path / "t.xlsx", index=False
    )
    with Table.open(path, {"x": {}}, {"person": "id"}) as table:
        assert table.facts["persons"] == "2"
