"""The kinds of sums that a trial lists cover what a job asks."""

import re

import pytest
from analyses import COHORT, cohort, contexts

from umbel import analytics
from umbel.analytics.sent_sums import KINDS, list_sent_sums
from umbel.core.questions.in_process import run_in_process
from umbel.manifest.fields.analysis import Analysis
from umbel.sdk.questions import questions_of

STEPS = [
    {"describe": {"by": "treated", "columns": ["age", "cost", "stage"], "correlations": True}},
    {"glm": {"formula": "treated ~ age + stage", "family": "Binomial", "auc": True}},
    {"survival": {"time": "days", "event": "died", "by": "treated"}},
    {"survival": {"time": "days", "event": "died", "formula": "age + stage"}},
]
TREES = {"trees": {"target": "cost", "features": ["age"], "trees": 1}}


def uncovered(questions, kinds):
    return {name for name in questions if not any(re.fullmatch(kind.questions, name) for kind in kinds)}


def test_every_question_is_of_some_kind():
    assert uncovered(questions_of(analytics.app), KINDS) == {"with_results"}  # which only wraps another


@pytest.mark.parametrize(
    ("step", "results"), [*((step, results) for step in STEPS for results in ("Exact", "Rounded")), (TREES, "Exact")]
)
def test_a_step_asks_only_for_the_listed_kinds(tmp_path, step, results):
    by_silo = results == "Rounded"
    table = {"allowRoundedResults": True, "allowTrees": True}
    silos = contexts(tmp_path, cohort(), COHORT, [step], {"results": results}, table=table, by_silo=by_silo)
    asked = set(run_in_process(analytics.program, analytics.app, silos).questions)
    listed = list_sent_sums(Analysis.model_validate(silos[0].analysis), by_silo=by_silo)
    assert not uncovered(asked, listed)
    # Some kinds are asked only if a silo is absent, or if there is something to check.
    assert all(uncovered(asked, [kind]) < asked for kind in listed if kind != KINDS[0] and kind.results != "Exact")
