"""Steps that are right and safe by themselves stay so in one job, across restarts and failed questions."""

from __future__ import annotations

from functools import partial

import numpy as np
import pytest
import statsmodels.formula.api as smf
from analyses import COHORT, analyse, cohort, contexts

from umbel import analytics
from umbel.core.questions.in_process import run_in_process
from umbel.sdk.questions import ProgramError

CURVE = {"time": "days", "event": "died", "resolution": 1}


@pytest.mark.parametrize("rows", [{"by": "treated"}, {"where": "treated == 0"}])
def test_two_curves_of_the_same_rows_do_not_differ_by_a_few_events(rows: dict, tmp_path) -> None:
    table, first = cohort(300), CURVE | {"by": "treated", "times": [100]}
    steps = [{"survival": it} for it in (first, CURVE | rows | {"times": [120]}, first)]
    silos = partial(contexts, tmp_path, table, COHORT, steps)
    outcome = run_in_process(analytics.program, analytics.app, silos(), keep_saved=True)
    curves = [step["curves"][0] for step in outcome.result["steps"]]
    times = {it["time"] for curve in curves for it in curve["points"] + curve["times"] if it["survival"] is not None}
    deaths = table.query("treated == 0 and died == 1").days
    assert 0 < deaths.between(100, 120).sum() < 11
    assert np.diff(np.unique([(deaths <= time).sum() for time in times])).min() >= 11
    at_100, at_120, at_100_again = curves
    assert at_120["points"]
    assert at_100_again == at_100
    assert run_in_process(analytics.program, analytics.app, silos(), state=outcome.saved[0]).result == outcome.result


@pytest.mark.parametrize("formula", ["filled ~ age", "age ~ filled"])
def test_imputation_does_not_give_the_value_that_a_silo_withholds(formula: str, tmp_path) -> None:
    table = cohort(150)
    table.loc[(table.silo == 0) & (table.index > 0), "cost"] = np.nan
    table.loc[(table.silo == 2) & (table.index > 75), "silo"] = 3
    columns = COHORT | {"filled": {"compute": "coalesce(cost, mean(first, cost))"}}
    models = ({"glm": {"formula": formula, "adjustForSilo": adjusted}} for adjusted in (False, True))
    described = {"describe": {"name": "first", "columns": ["cost", "age"]}}
    _, plain, adjusted = analyse(tmp_path, table, columns, described, *models)["steps"]
    assert "the cost that a silo has withheld" in plain["failed"]
    assert adjusted["rows"] == 150


def test_finished_steps_survive_when_later_questions_fail(tmp_path) -> None:
    def program(silos, ctx):
        class Failing:
            def __len__(self) -> int:
                return len(silos)

            def sum(self, name, /, **payload):
                if len(ctx.state.get("steps", ())) >= 2:
                    raise ProgramError("too many questions")
                return silos.sum(name, **payload)

        return analytics.program(Failing(), ctx)

    steps = [{"describe": {"columns": ["cost"]}}, {"glm": {"formula": "cost ~ age"}}, {"survival": CURVE}]
    outcome = run_in_process(program, analytics.app, contexts(tmp_path, cohort(90), COHORT, steps))
    _, model, curve = outcome.result["steps"]
    assert (model["rows"], model["rSquared"]) == (90, None)
    assert "too many questions" in curve["failed"]


@pytest.mark.parametrize("formula", ["cost ~ 0 + age", "cost ~ 0 + stage + age", "cost ~ 0 + stage:age"])
def test_r_squared_without_an_intercept_equals_statsmodels(formula: str, tmp_path) -> None:
    (model,) = analyse(tmp_path, cohort(150), COHORT, {"glm": {"formula": formula}})["steps"]
    assert model["rSquared"] == pytest.approx(smf.ols(formula, cohort(150)).fit().rsquared)
