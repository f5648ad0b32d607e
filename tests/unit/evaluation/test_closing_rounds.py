"""The results of a closing round that leaves the model unchanged, and so keeps those of the round before."""

import numpy as np
import pytest

from umbel import metrics
from umbel.report import records
from umbel.report.by_silo import rows_of
from umbel.report.page import render
from umbel.report.validation.estimates import list_estimates
from umbel.report.validation.forests import draw_forests
from umbel.report.validation.methods import write_methods

from .releasing import make_job, release_rounds, report_of

ROLES = dict.fromkeys("abc", "Train") | dict.fromkeys("def", "Evaluate")
JOB = make_job(
    ROLES,
    ["error", "test_error"],
    app={"script": "train.py"},
    rounds={"total": 2},
    results={"bySilo": True},
)
VALIDATION = dict.fromkeys(ROLES, (100, {"error": metrics.mean(np.tile([0.25, 0.75], 50))}))
TEST = dict.fromkeys(ROLES, (40, {"test_error": metrics.mean(np.tile([0.5, 1], 20))}))


def test_a_closing_round_does_not_replace_a_kept_value():
    _, last = release_rounds(JOB, [VALIDATION, dict.fromkeys(ROLES, (40, {"error": 0.9, "test_error": 0.75}))])
    expected = {"error": 0.5, "test_error": 0.75}
    assert last["evaluate"] == last["external"]["metrics"] == last["bySilo"]["a"]["metrics"] == expected


@pytest.mark.parametrize("is_of_0_9", [False, True])
def test_every_table_gives_a_kept_metric_the_size_of_its_own_evaluation(is_of_0_9):
    _, last = release_rounds(JOB, [VALIDATION, TEST])
    for results in (last["external"], *last["bySilo"].values()) if is_of_0_9 else ():
        del results["keptMetrics"]
    record = records.parse(last)
    assert {row.metric: row.examples for row in list_estimates(record)} == {"error": 300, "test_error": 120}
    sizes = {forest.name: [row[1] for row in forest.points[1:]] for forest in draw_forests(record)}
    assert sizes == {"forest-silo-error": [100, 100, 100, 300], "forest-silo-test_error": [40, 40, 40, 120]}
    assert {row[2] for row in rows_of(record)[1:]} == {"40 (error: 100)", "120 (error: 300)"}
    assert "For error, the results are those of the same model one round earlier, on 300 examples" in write_methods(
        record, has_masks=False
    )


def test_the_report_has_the_kept_results_of_a_test_silo_that_misses_the_closing_round():
    history = release_rounds(JOB, [VALIDATION, {silo: TEST[silo] for silo in "abcde"}])
    record = records.parse(history[-1])
    assert [(row.metric, row.examples, row.value) for row in list_estimates(record)] == [("error", 300, 0.5)]
    assert "<td>f</td><td>test</td><td>– (error: 100)</td>" in render(report_of(record))


def test_a_value_that_a_test_silo_reports_only_in_the_closing_round_has_that_size():
    first = VALIDATION | {"f": (100, {})}
    _, last = release_rounds(JOB, [first, TEST | {"f": (40, {"error": 0.9})}])
    assert records.parse(last).by_silo["f"].count_examples("error") == 40


def test_a_kept_metric_stays_partial_and_a_new_one_does_not_become_so():
    first = dict.fromkeys(ROLES, (101, VALIDATION["a"][1]))
    _, last = release_rounds(JOB, [first, TEST])
    assert last["external"]["partial"] == last["bySilo"]["d"]["partial"] == ["error"]
