"""An analysis has rounded results unless it asks for exact ones, and each silo's client allows those."""

import math
from dataclasses import replace

import numpy as np
import pandas as pd
import pytest
from analyses import COHORT, cohort, contexts

import umbel
from umbel import analytics
from umbel.core.questions.in_process import run_in_process
from umbel.manifest.migration import DEFAULTS_OF_0_10, migrate
from umbel.manifest.resolve import resolve
from umbel.sdk.questions import SilosRefused

COLUMNS = {"days": {}, "falls": {}, "arm": {"levels": [0, 1]}}
STEPS = [
    {"describe": {"by": "arm", "columns": ["days", "falls"]}},
    {"glm": {"formula": "falls ~ arm", "family": "Poisson", "offset": "log(days)"}},
]


def job(**settings):
    return umbel.Job(analysis={"columns": COLUMNS, "steps": STEPS, **settings}, silos=["a", "b", "c"]).manifest


def days_outside_the_model(result):
    """Each arm's falls follow from the standard errors, and its days in the model from the falls and the rate."""
    table, model = result["steps"]
    intercept, effect = model["coefficients"]
    falls = intercept["standardError"] ** -2, 1 / (effect["standardError"] ** 2 - intercept["standardError"] ** 2)
    rates = math.exp(intercept["estimate"]), math.exp(intercept["estimate"] + effect["estimate"])
    arms = zip(table["columns"][0]["groups"], falls, rates, strict=True)
    return sum(arm["count"] * arm["mean"] - count / rate for arm, count, rate in arms)


@pytest.mark.parametrize(("settings", "is_revealed"), [({}, False), ({"results": "Exact"}, True)])
def test_table_1_and_a_rate_model_give_a_patient_only_with_exact_results(tmp_path, settings, is_revealed):
    random = np.random.default_rng(0)
    days = random.integers(30, 1500, 450)
    table = pd.DataFrame({"days": days, "arm": random.integers(0, 2, 450), "falls": 1.0 * random.poisson(days / 400)})
    table.loc[0, ["days", "falls"]] = 1234, np.nan
    analysis = resolve(job(**settings)).spec.analysis_json()
    silos = contexts(tmp_path, table.assign(silo=table.index % 3), COLUMNS, STEPS)
    outcome = run_in_process(analytics.program, analytics.app, [replace(silo, analysis=analysis) for silo in silos])
    assert (abs(days_outside_the_model(outcome.result) - 1234) < 5) == is_revealed


@pytest.mark.parametrize("table", [{}, {"allowRoundedResults": True, "allowTrees": True}, {"allowExactResults": False}])
def test_the_client_refuses_exact_results_without_consent(tmp_path, table):
    """The first two tables are what an agent of 0.10.0 can pass on."""
    first, *others = contexts(tmp_path, cohort(), COHORT, [{"describe": {}}])
    with pytest.raises(SilosRefused, match=r"RulesNotAllowed .*allowExactResults"):
        run_in_process(analytics.program, analytics.app, [replace(first, table=table), *others])


@pytest.mark.parametrize("given", [None, "Exact", "Rounded"])
def test_an_earlier_job_keeps_its_results_and_its_terms(given):
    spec = resolve(migrate(job(results=given), DEFAULTS_OF_0_10)).spec
    assert (spec.analysis.precision, spec.analysis_json().get("results")) == (given or "Exact", given)
