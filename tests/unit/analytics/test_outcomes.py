"""Each step has its own outcome, and a silo with too few rows sits a step out."""

import pytest
import statsmodels.formula.api as smf
from analyses import PENGUINS, analyse, contexts, penguins

from umbel import analytics
from umbel.analytics.report import frames, page, text
from umbel.core.questions.in_process import run_in_process
from umbel.sdk.questions import SilosRefused

FORMULA = "body_mass_g ~ flipper_length_mm * bill_depth_mm * bill_length_mm"  # 8 parameters
GOOD = {"glm": {"formula": "body_mass_g ~ flipper_length_mm"}}
RARE = {"glm": {"formula": "sex ~ species", "where": "bill_length_mm < 45"}}
REFUSED = {"glm": {"formula": "year ~ sex", "family": "Binomial"}}


def said(result: dict) -> str:
    return " ".join(text(result).split())


def test_the_other_steps_are_handed_out(tmp_path) -> None:
    silos = contexts(tmp_path, penguins(), PENGUINS, [RARE, REFUSED, GOOD])
    outcome = run_in_process(analytics.program, analytics.app, silos, keep_saved=True)
    rare, refused, good = outcome.result["steps"]
    assert rare.keys() == refused.keys() == {"step", "title", "where", "failed"}
    assert "silo-1, silo-2, silo-3 refused glm_survey: InvalidResponse" in refused["failed"]
    assert good == analyse(tmp_path, penguins(), PENGUINS, GOOD)["steps"][0]
    assert outcome.warning.startswith("2 of 3 steps failed (step 1, 2): step 1 (glm): fewer than 11")
    assert "1. Regression This step failed: fewer than 11" in said(outcome.result)
    assert ">Incomplete<" in page("job", outcome.result)
    assert list(frames(outcome.result)) == ["glm3", "glm3.fit"]
    resumed = run_in_process(analytics.program, analytics.app, silos, state=outcome.saved[0])
    assert (resumed.text, resumed.warning) == (outcome.text, outcome.warning)


def test_the_job_fails_if_all_steps_do(tmp_path) -> None:
    with pytest.raises(SilosRefused, match="InvalidResponse"):
        analyse(tmp_path, penguins(), PENGUINS, REFUSED, RARE)


@pytest.mark.parametrize(("rows", "left_out", "words"), [(22, 22, "22"), (4, None, "at most 10")])
def test_a_small_silo_sits_a_model_out(rows: int, left_out: int | None, words: str, tmp_path) -> None:
    table = penguins().dropna()
    table.loc[table.index[:rows], "silo"] = 0
    result = analyse(tmp_path, table, PENGUINS, {"glm": {"formula": FORMULA}})
    (model,), expected = result["steps"], smf.ols(FORMULA, table.query("silo > 0")).fit().params
    assert {it["term"]: it["estimate"] for it in model["coefficients"]} == pytest.approx(dict(expected), rel=1e-5)
    assert model["silos"] == 3
    assert model["rows"] == 333 - rows
    assert model["leftOut"] == left_out
    assert f"The other had fewer than 24 usable rows. That leaves out {words} rows." in said(result)
    assert f"sums of 3 of the job&#x27;s 4 silos, with {333 - rows} rows." in page("job", result)


def test_every_kind_of_step_counts_the_rows_left_out(tmp_path) -> None:
    table = penguins().dropna().assign(seen=1)
    table.loc[table.index[:9], "silo"], table.loc[table.index[9:17], "silo"] = 0, 1
    steps = (
        {"describe": {}},
        {"survival": {"time": "body_mass_g", "event": "seen"}},
        {"trees": {"target": "sex", "trees": 1}},
    )
    result = analyse(
        tmp_path, table, PENGUINS | {"seen": {}}, *steps, table={"allowTrees": True}, settings={"minSiloRows": 11}
    )
    assert len(result["steps"]) == 3
    for step in result["steps"]:
        assert step["silos"] == 3
        assert step["rows"] == 316
        assert step["leftOut"] == 17


def test_the_rows_left_out_do_not_give_away_a_few_dropped_ones(tmp_path) -> None:
    table = penguins()
    table.loc[table.index[4:26], "silo"] = 0
    steps = {"describe": {"columns": ["species"]}}, {"glm": {"formula": FORMULA}}
    described, model = analyse(tmp_path, table, PENGUINS, *steps)["steps"]
    assert (described["rows"], model["rows"]) == (344, 320)
    assert model["dropped"] is None
    assert model["leftOut"] is None
    assert model["leftOutAtLeast"] == 11


def test_the_report_does_not_claim_that_no_number_is_one_silos(tmp_path) -> None:
    columns = {"site": {"from": "year", "levels": [2007, 2008, 2009]}, "body_mass_g": {}}
    markup = page("job", analyse(tmp_path, penguins(), columns, {"describe": {"by": "site"}}))
    assert "no values from individual silos" not in markup
    assert "can still cover the rows of a single silo" in markup
