"""A failed question costs no finished step, and R² follows statsmodels."""

import pytest
import statsmodels.formula.api as smf
from analyses import COHORT, analyse, cohort, contexts

from umbel import analytics
from umbel.core.questions.in_process import run_in_process
from umbel.sdk.questions import ProgramError

CURVE = {"time": "days", "event": "died", "resolution": 1}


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

    steps = [
        {"describe": {"columns": ["cost"]}},
        {"glm": {"formula": "cost ~ age + stage", "covariance": True}},
        {"survival": CURVE},
    ]
    outcome = run_in_process(program, analytics.app, contexts(tmp_path, cohort(90), COHORT, steps))
    _, model, curve = outcome.result["steps"]
    assert (model["rows"], model["covariance"]) == (90, None)
    assert "too many questions" in curve["failed"]


@pytest.mark.parametrize("formula", ["cost ~ 0 + age", "cost ~ 0 + stage + age", "cost ~ 0 + stage:age"])
def test_r_squared_without_an_intercept_equals_statsmodels(formula: str, tmp_path) -> None:
    (model,) = analyse(tmp_path, cohort(150), COHORT, {"glm": {"formula": formula}})["steps"]
    assert model["rSquared"] == pytest.approx(smf.ols(formula, cohort(150)).fit().rsquared)
