"""The smallest center is a setting of its own, and the other thresholds can apply to the sum."""

from functools import partial

import numpy as np
import pandas as pd
import pytest
import statsmodels.formula.api as smf
from analyses import analyse, contexts

import umbel
from umbel import analytics
from umbel.analytics.models.variation import TermVariation
from umbel.analytics.report import page, text
from umbel.core.questions.in_process import run_in_process
from umbel.manifest.errors import JobError
from umbel.sdk.questions import ProgramError

ON_SUM = {"rulesApplyTo": "Sum"}
COLUMNS = {name: {} for name in ("y", "x", "u", "time", "event")}
WITHIN = {
    "glm": {"glm": {"formula": "y ~ x + u", "adjustForSilo": True}},
    "cox": {"survival": {"time": "time", "event": "event", "formula": "x + u"}},
}


def centers(*sizes: int) -> pd.DataFrame:
    random, silo = np.random.default_rng(0), np.repeat(np.arange(len(sizes)), sizes)
    rows = pd.DataFrame({name: random.normal(size=len(silo)) for name in "yxu"})
    rows = rows.assign(silo=silo, time=random.exponential(size=len(silo)), event=1)
    return rows.assign(place=rows.groupby("silo").cumcount())


@pytest.mark.parametrize("adjusted", [False, True])
def test_centers_of_one_to_four_rows_give_the_pooled_model(adjusted: bool, tmp_path) -> None:
    rows = centers(1, 2, *[4] * 16)
    step = {"glm": {"formula": "y ~ x + u", "adjustForSilo": adjusted}}
    (model,) = analyse(tmp_path, rows, COLUMNS, step, settings=ON_SUM)["steps"]
    expected = smf.ols("y ~ x + u + C(silo)" if adjusted else "y ~ x + u", rows).fit()
    assert (model["silos"], model["rows"]) == (18, 67)
    for it in model["coefficients"]:
        found = it["estimate"], it["standardError"]
        assert found == pytest.approx((expected.params[it["term"]], expected.bse[it["term"]]))


@pytest.mark.parametrize(
    ("settings", "silos", "rows", "heading"),
    [
        ({}, 4, 105, "2 silos with at most 20 rows"),
        ({"minSiloRows": 11}, 4, 105, "2 silos with 12 rows"),
        ({"minSiloRows": 20}, 3, 90, "3 silos with 27 rows"),
        (ON_SUM | {"minSiloRows": 5}, 5, 113, "1 silo with fewer than 11 rows"),
        (ON_SUM, 6, 117, "No silo was left out"),
    ],
)
def test_the_smallest_center_holds_in_every_step(settings: dict, silos: int, rows: int, heading: str, tmp_path) -> None:
    steps = {"describe": {}}, {"trees": {"target": "y", "trees": 1}}, *WITHIN.values()
    table = centers(4, 8, 15, 30, 30, 30)
    result = analyse(tmp_path, table, COLUMNS, *steps, settings=settings, table={"allowTrees": True})
    assert {(it["silos"], it["rows"]) for it in (*result["steps"], result["steps"][-1]["cox"])} == {(silos, rows)}
    assert heading in page("job", result)


def test_small_centers_get_propensity_weights_also_after_a_restart(tmp_path) -> None:
    rows = centers(1, 4, 4, 50, 50).eval("u = 1 * (u + x / 3 > 0)", engine="python")
    columns = COLUMNS | {"w": {"compute": "if(u == 1, 1 / predict(p), 1 / (1 - predict(p)))"}}
    models = {"name": "p", "formula": "u ~ x", "family": "Binomial"}, {"formula": "y ~ u", "weights": "w"}
    silos = partial(contexts, tmp_path, rows, columns, [{"glm": it} for it in models], ON_SUM)
    outcome = run_in_process(analytics.program, analytics.app, silos(), keep_saved=True)
    chance = smf.logit("u ~ x", rows).fit(disp=False).predict()
    expected = smf.wls("y ~ u", rows, weights=1 / np.where(rows.u, chance, 1 - chance)).fit().params
    assert [it["estimate"] for it in outcome.result["steps"][1]["coefficients"]] == pytest.approx(list(expected))
    assert run_in_process(analytics.program, analytics.app, silos(), state=outcome.saved[0]).text == outcome.text


def test_a_silo_without_rows_sits_out(tmp_path) -> None:
    steps = [{kind: it | {"where": "silo > 0"}} for step in WITHIN.values() for kind, it in step.items()]
    result = analyse(tmp_path, centers(4, 30, 30, 30), COLUMNS | {"silo": {}}, *steps, settings=ON_SUM)
    assert [(it["silos"], it["leftOut"]) for it in result["steps"]] == [(3, 0)] * 2
    assert "The other had no usable rows." in text(result)


def test_by_default_a_small_silo_does_not_tell_its_size(tmp_path) -> None:
    silos = contexts(tmp_path, centers(1, 10), COLUMNS, [{"describe": {}}])
    assert [analytics.app.filtered_rows(it, step=0) for it in silos] == [{"rows": 0, "uncounted": True}] * 2


@pytest.mark.parametrize(
    ("sizes", "step", "message"),
    [
        ((3, 3, 4), {"describe": {}}, "together have fewer than 11"),
        ((3, 3, 4), WITHIN["cox"], "together have fewer than 11"),
        ((3, 3, 4), {"trees": {"target": "y"}}, "fewer than 11 rows"),
        ((4, 5, 5), {"glm": {"formula": "y ~ x * u + time"}}, "TooManyParameters: .* the 15 usable rows"),
        ((20, 20), {"describe": {}}, "minCohort is 3"),
    ],
)
def test_a_small_sum_is_refused(sizes: tuple[int, ...], step: dict, message: str, tmp_path) -> None:
    with pytest.raises(ProgramError, match=message):
        analyse(tmp_path, centers(*sizes), COLUMNS, step, settings=ON_SUM, table={"allowTrees": True})


def test_a_column_with_few_values_in_the_sum_has_no_statistics(tmp_path) -> None:
    rows = centers(20, 20, 20)
    rows = rows.assign(u=rows.u.where(rows.place < 3))
    step = {"describe": {"columns": ["u", "x"], "correlations": True}}
    result = analyse(tmp_path, rows, COLUMNS, step, settings=ON_SUM)
    (described,) = result["steps"]
    assert described["columns"][0]["all"] == {"count": None, "missing": None}
    assert described["correlations"]["values"][0] == [None, None]
    assert "* Suppressed" in page("job", result)


@pytest.mark.parametrize("model", WITHIN)
@pytest.mark.parametrize(
    ("change", "least", "message"),
    [
        ("u = 7 + (silo == 1) + (silo == 0) * (place < 2)", 11, "u singles out fewer than 11 rows within"),
        ("u = x + (silo == 0) * u", 11, "fewer than 11 rows are singled out by x, u"),
        ("u = (silo == 0) * u\nx = (silo == 0) * x", 1, "TooManyParameters: the silos in which u varies"),
    ],
)
def test_only_centers_in_which_a_term_varies_count(model: str, change: str, least: int, message: str, tmp_path) -> None:
    rows = centers(4, 40, 40, 40).eval(change, engine="python")
    with pytest.raises(ProgramError, match=message):
        analyse(tmp_path, rows, COLUMNS, WITHIN[model], settings=ON_SUM, min_examples=least)


def test_a_center_without_events_does_not_count_for_a_cox_term(tmp_path) -> None:
    rows = centers(4, 40, 40, 40).eval("u = (silo < 2) * u\nevent = 1 * (silo != 1)", engine="python")
    with pytest.raises(ProgramError, match="u singles out fewer than 11 rows"):
        analyse(tmp_path, rows, COLUMNS, WITHIN["cox"], settings=ON_SUM)


def test_variation_is_counted_across_batches() -> None:
    variation = TermVariation(2)
    for batch in ([[], []], [[2, 2], [5, 5]], [[1, 2, 3], [5, 5, 5]], [[1], [5]]):
        variation.add(np.array(batch, float))
    found = {name: counts.tolist() for name, counts in variation.answer().items()}
    assert found == {"varyingSilos": [1, 0], "varyingRows": [6, 0], "apart": [[4, 0], [5, 0]]}


@pytest.mark.parametrize(
    ("settings", "message"),
    [(ON_SUM, "rulesApplyTo: Sum needs secure aggregation"), ({"minSiloRows": 4}, "minSiloRows: is less than")],
)
def test_a_manifest_cannot_expose_a_small_center(settings: dict, message: str) -> None:
    with pytest.raises(JobError, match=message):
        umbel.Job(analysis={"columns": COLUMNS, "steps": [{"describe": {}}], **settings})
