"""What a job of many rounds publishes while silos come and go, and that this changes no model."""

import json
import math
from collections.abc import Iterator
from typing import Any

import numpy as np
import pandas as pd
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from sklearn.metrics import log_loss, recall_score, roc_auc_score

from umbel import metrics
from umbel.aggregation.digits import round_estimate
from umbel.aggregation.release import Reducer
from umbel.analytics.report.training_export import export_training
from umbel.common.contracts.final_results import parse_results, read_results, write_results
from umbel.core.gate import MetricGate
from umbel.core.held_results import HeldResults
from umbel.core.round_record import RoundRecord
from umbel.provenance.origin import RUN, start_origin
from umbel.provenance.record import build_record, parse_history
from umbel.report.models import tabulate_models
from umbel.report.page import render
from umbel.rounds import events as ev
from umbel.runner import progress
from umbel.runner.status_reader import parse_status
from umbel.server.tracking.tracker import list_final_points

from .releasing import make_job, release, release_rounds, report_of
from .studies import ROLES, TEST_SILOS, TRAINING_SILOS, Study

ALL_METRICS = {"loss", "auc", "recall", "mae"}
KEEP = {"keep": {"metric": "auc"}}
LIFTED = {"minExamples": 1, "minCohort": 1, "allowSmallCohort": True}


def list_floats(node: Any) -> Iterator[float]:
    if isinstance(node, dict | list):
        for child in node.values() if isinstance(node, dict) else node:
            yield from list_floats(child)
    elif isinstance(node, float):
        yield node


def get_results(record: dict[str, Any], silos: str) -> dict[str, Any]:
    """Returns the pooled results of the training silos in the form of the test silos'."""
    training = {"metrics": record["evaluate"], "pooled": record.get("pooled", {}), **record["evaluation"]}
    return record.get("external", {}) if silos == TEST_SILOS else training


def list_figures(history: list[dict[str, Any]], silos: str) -> list[int]:
    """Returns the rounds with counts of outcomes."""
    keys = {record["round"]: set().union(*get_results(record, silos).get("pooled", {}).values()) for record in history}
    return [round for round, found in keys.items() if found & {"groups", "cutoffs", "matrix", "total"}]


def draw_outages(seed: int, total: int, share: float) -> set[tuple[int, str]]:
    """Returns at most one absent training silo and one absent test silo for each round."""
    random = np.random.default_rng(seed)
    chances = [(round, silos) for round in range(1, total + 1) for silos in (TRAINING_SILOS, TEST_SILOS)]
    return {(round, str(random.choice(list(silos)))) for round, silos in chances if random.random() < share}


@settings(max_examples=5, derandomize=True, phases=[Phase.generate], deadline=None)
@given(st.integers(0, 2**32), st.sampled_from([0.3, 0.7, 1]), st.sets(st.integers(1, 23), max_size=3), st.booleans())
def test_whatever_a_long_job_publishes_besides_its_loss_is_of_one_population(seed, share, restarts, by_silo):
    absent = draw_outages(seed, 24, share)
    study = Study(seed, total=24, absent=absent, restarts=restarts, model=KEEP, results={"bySilo": by_silo})
    assert study.end.outcome == "Complete"
    for record in study.published:
        numbers = [record.get(key) for key in ("train", "evaluate", "pooled", "external", "bySilo")]
        assert all(number == float(f"{number:.3g}") for number in list_floats(numbers))
    for silos in (TRAINING_SILOS, TEST_SILOS):
        assert list_figures(study.history, silos) == []
        complete = [round for round in range(1, 25) if not any((round, silo) in absent for silo in silos)]
        best = study.board.best["round"]
        assert list_figures(study.published, silos) == sorted({*complete[-1:], *{best} & {*complete}} or {24})
        for record in study.published:
            round, results = record["round"], get_results(record, silos)
            present = [silo for silo in silos if (round, silo) not in absent]
            ill = np.concatenate([study.ill[silo] for silo in present])
            risk = np.concatenate([study.predict(silo, round) for silo in present])
            assert results["metrics"]["loss"] == float(f"{log_loss(ill, risk):.3g}")
            if round not in (complete or [24]):
                assert (list(results["metrics"]), results.get("examples")) == (["loss"], None)
                continue
            assert (results["metrics"].keys(), results["examples"]) == (ALL_METRICS, len(ill))
            assert results["metrics"]["recall"] == float(f"{recall_score(ill, risk > 0.5):.3g}")
            assert results["metrics"]["auc"] == pytest.approx(roc_auc_score(ill, risk), abs=0.0006)
            if groups := results["pooled"]["auc"].get("groups"):
                assert np.sum(groups, axis=0)[:2].tolist() == [(~ill).sum(), ill.sum()]
    for record in study.history:
        lacks_silo = any((record["round"], silo) in absent for silo in TRAINING_SILOS)
        assert (record["train"].keys() == {"loss"}) == (record["examples"] is None) == lacks_silo


@pytest.mark.parametrize("restarts", [(), range(1, 12)])
def test_the_gate_changes_neither_the_model_nor_the_stop_nor_the_best_round(restarts):
    plateau = {"metric": "auc", "plateau": {"patience": 4, "minDelta": 0.004}}
    job = {"total": 40, "absent": {(1, "a"), (4, "b"), (5, "w")}, "model": KEEP, "stop_when": plateau}
    exact, gated = Study(**job, privacy=LIFTED), Study(**job, restarts=restarts)
    assert exact.history[1]["evaluate"]["auc"] != gated.history[1]["evaluate"]["auc"]
    assert (gated.end.reason, gated.end.message) == ("StopConditionMet", "auc did not improve in 4 evaluations")
    assert [model.tobytes() for model in gated.models] == [model.tobytes() for model in exact.models]
    assert [record["best"] for record in gated.history] == [record["best"] for record in exact.history]
    assert gated.board.describe_best()["value"] == round(exact.board.describe_best()["value"], 3)


def test_a_listed_silo_that_has_not_approved_the_job_or_is_suspended_is_missing():
    without, everybody = ev.MembersChanged(frozenset(ROLES) - {"a"}), ev.MembersChanged(frozenset(ROLES))
    first, *_, last = Study(total=4, events={0: [without], 1: [everybody]}).published
    assert (first["evaluate"].keys(), first["train"].keys(), first["examples"]) == ({"loss"}, {"loss"}, None)
    assert first["evaluation"] == {"silos": 3, "missing": 1}
    assert last["evaluate"].keys() == ALL_METRICS


def test_a_silo_that_was_removed_from_the_list_is_not_missing():
    removal = [ev.SettingsEdited({"trainingSilos": 3}), ev.MembersChanged(frozenset(ROLES) - {"a"})]
    (record,) = Study(total=1, events={0: removal}).history
    assert (record["evaluate"].keys(), record["evaluation"]["missing"]) == (ALL_METRICS, 0)
    assert record["train"].keys() == {"loss", "mae"}


def list_silos_with_recall(record: dict[str, Any], silos: str) -> set[str]:
    return {silo for silo, own in record["bySilo"].items() if silo in silos and "recall" in own["metrics"]}


@pytest.mark.parametrize("silos", [TRAINING_SILOS, TEST_SILOS])
def test_the_silo_that_hides_a_rare_one_stays_hidden_while_that_one_is_absent(silos):
    rare, *others = silos
    study = Study(total=3, rare=rare, absent={(1, rare), (3, rare)}, restarts={2}, results={"bySilo": True})
    _, *larger = sorted(others, key=lambda silo: len(study.ill[silo]))
    assert [list_silos_with_recall(record, silos) for record in study.published] == [set(larger)] * 3


def test_no_row_is_hidden_for_an_absent_silo_that_has_shown_its_own():
    study = Study(total=2, absent={(2, "a")}, restarts={1}, results={"bySilo": True})
    assert list_silos_with_recall(study.published[-1], TRAINING_SILOS) == set("bcd")


@pytest.mark.parametrize(("away", "present"), [("a", "bcd"), ("w", "xyz"), ("wxy", "z")])
def test_the_last_evaluation_has_all_rows_if_a_silo_was_always_absent(away, present):
    study = Study(total=2, absent={(round, silo) for round in (1, 2) for silo in away}, results={"bySilo": True})
    assert len(list_silos_with_recall(study.published[0], present)) == len(present) - 1
    assert list_silos_with_recall(study.published[1], present) == set(present)
    assert all("recall" in study.read()[-1].by_silo[silo].intervals for silo in present)


def test_after_complete_evaluations_of_an_earlier_release_an_incomplete_one_is_never_published():
    class Upgraded(Study):
        def _start_server(self) -> None:
            self.saved.pop("held", None)
            super()._start_server()

    last = Upgraded(total=2, absent={(2, "a"), (2, "w")}, restarts={1}).published[-1]
    assert (last["evaluate"].keys(), last["external"]["metrics"].keys()) == ({"loss"}, {"loss"})


def test_neither_the_best_model_nor_a_message_quotes_a_withheld_value():
    absent = {(round, "a") for round in range(1, 9)}
    study = Study(total=8, absent=absent, model=KEEP, stop_when={"metric": "auc", "atLeast": 0.5})
    assert study.end.message.startswith("auc is at least 0.5")
    assert study.board.describe_best().keys() == {"round", "metric"}


def test_a_job_that_fails_publishes_the_figures_of_its_initial_and_its_last_complete_evaluation():
    study = Study(total=9, absent={(3, "a")}, restarts={2}, fails_after=3, evaluation={"initial": True})
    assert study.end.outcome == "Failed"
    assert list_figures(study.published, TRAINING_SILOS) == [0, 2]
    assert list_figures(study.published, TEST_SILOS) == [0, 3]


def test_without_a_complete_evaluation_the_last_one_reaches_the_status_and_the_trackers():
    study = Study(total=2, absent={(1, "a"), (2, "b")})
    assert study.board.latest["evaluate"].keys() == {"loss"}
    assert study.board.with_results(study.results).latest["evaluate"].keys() == ALL_METRICS
    (point,) = list_final_points(study.results, 0.0)
    assert (point[0], point[2].keys()) == (2, {"evaluate/auc", "evaluate/recall", "evaluate/mae"})
    assert tabulate_models(study.read())[1][0] == "last model (round 2), evaluated by 3 of 4 silos"


def test_the_console_and_the_report_say_why_a_round_has_only_a_loss_and_show_the_last_complete_one():
    history = Study(total=3, absent={(3, "a")}).read()
    why = "evaluated by 3 of 4 silos, so only the loss is shown"
    assert progress.line(history[-1], parse_status({"phase": "Complete"})).endswith(why)
    assert progress.measured(3, history).endswith(why)
    assert next(progress.describe_results(None, history)).startswith("last complete evaluation, in round 2: auc 0.")
    assert [row[0] for row in tabulate_models(history)] == ["model", "model of round 2", f"last model (round 3), {why}"]
    page = render(report_of(*history))
    assert "that lacks a silo shows only its loss" in page
    assert "Pooled data: model of round 2" in page


def test_the_export_has_the_last_complete_test_beside_a_last_model_with_only_a_loss(tmp_path):
    export_training(report_of(*Study(total=3, absent={(3, "w")}).read()), tmp_path, "study")
    assert set(pd.read_csv(tmp_path / "estimates.csv").metric) == {"loss"}
    assert set(pd.read_csv(tmp_path / "round-2-estimates.csv").metric) == ALL_METRICS
    assert "tested by 3 of 4 test silos, so only the loss is shown" in (tmp_path / "metrics.csv").read_text("utf-8")


def test_the_model_record_has_the_final_results_and_says_that_they_lack_a_silo(tmp_path):
    study = Study(total=1, absent={(1, "a")})
    history = parse_history(map(json.dumps, study.history), 1, study.results)
    record = build_record(start_origin(tmp_path, study.job, "uid", RUN, has_rounds=False), history, 1, {})
    assert (record["metrics"]["evaluate"].keys(), record["missingSilos"]) == (ALL_METRICS, 1)


def test_a_simulation_has_all_digits_and_publishes_its_figures_once():
    job = make_job(3, role="Train")
    record = RoundRecord(1, 1, 0.0, evaluate={"m": 0.123456}, evaluation={"silos": 3, "missing": 1})
    record.pooled = {"m": {"interval": [0.1, 0.2], "matrix": [[20, 30], [40, 50]]}}
    gate = MetricGate(job, {}, simulated=True)
    gate.pass_training_silos(record, Reducer({}))
    gate.note_release(record)
    assert (record.evaluate, record.pooled) == ({"m": 0.123456}, {"m": {"interval": [0.1, 0.2]}})
    assert gate.list_final_results()[0]["pooled"]["m"]["matrix"] == [[20, 30], [40, 50]]


def test_a_closing_round_gets_the_figures_of_the_metrics_that_it_keeps():
    held = HeldResults({})
    validation, test = ({"matrix": [[count]]} for count in (20, 30))
    held.add(4, {"metrics": {"m": 1}, "pooled": {"m": validation}}, is_complete=True, is_best=False, kept=())
    closing = {"metrics": {"m": 0, "n": 0}, "pooled": {"m": test, "n": test}}
    held.add(5, closing, is_complete=True, is_best=False, kept=["m"])
    assert [(found["round"], found["pooled"]) for found in HeldResults(held.to_json()).list_results()] == [
        (4, {"m": validation}),
        (5, {"m": validation}),
        (5, {"n": test}),
    ]


@pytest.mark.parametrize(("testing", "expected"), [("abc", {"mae": 0.25, "mse": 0.125}), ("abcd", {"mse": 0.125})])
def test_a_closing_round_keeps_the_last_metrics_of_a_job_in_which_a_silo_was_always_absent(testing, expected):
    job = make_job(4, ("mae", "mse"), role="Train", app={"script": "train.py"})
    validation = dict.fromkeys("abc", (100, {"loss": 0.5, "mae": 0.25}))
    test = dict.fromkeys(testing, (100, {"loss": 0.7, "mae": 0.3, "mse": 0.125}))
    _, closing = release_rounds(job, [validation, test], with_results=True)
    assert closing["evaluate"] == {"loss": 0.5, **expected}


@pytest.mark.parametrize("silo", ["a", "w"])
@pytest.mark.parametrize(
    ("name", "value", "cause"),
    [
        ("mae", math.nan, "a silo has no value"),
        ("loss", math.inf, "a silo has no value"),
        ("auc", metrics.auc([], []), "a silo has no value"),
        ("auc", metrics.auc([0, 1] * 70, [0.2, 0.7] * 70), "only some of the reported examples"),
    ],
)
def test_a_metric_that_lacks_a_silo_or_a_patient_is_withheld_with_a_warning(silo, name, value, cause):
    study = Study(total=1, alter=lambda own, values: own == silo and values.update({name: value}))
    for silos in (TRAINING_SILOS, TEST_SILOS):
        withheld = {name} if silo in silos else set()
        assert get_results(study.published[0], silos)["metrics"].keys() == ALL_METRICS - withheld
    assert f"no pooled value for {name}: " in study.core.engine.view(0.0).warnings["MetricWithheld"]
    assert cause in study.core.engine.view(0.0).warnings["MetricWithheld"]
    assert study.core.recorder.published.keys() == ALL_METRICS


@pytest.mark.parametrize("masks", ["", "Everyone"])
def test_under_masks_too_the_training_silos_cannot_publish_two_aucs_that_differ_by_a_patient(masks):
    ill, risk = np.tile([0, 1], 50), np.linspace(0.1, 0.9, 100)
    silos = [(100, {"m": metrics.auc(ill, risk), "n": metrics.auc(ill[gap:], risk[gap:])}) for gap in (1, 0, 0)]
    found = release(silos, role="Train", masks=masks)
    assert (list(found.record.evaluate), list(found.record.pooled), list(found.warnings)) == (["m"], ["m"], ["n"])


@pytest.mark.parametrize("field", ["minExamples", "minCohort"])
def test_each_threshold_of_one_lifts_its_own_rules(field):
    first, second = Study(total=2, absent={(2, "a")}, privacy={field: 1, "allowSmallCohort": True}).history
    assert (first["evaluate"]["loss"] != round(first["evaluate"]["loss"], 3)) == (field == "minExamples")
    assert ("matrix" in first["pooled"]["recall"]) == (field == "minExamples")
    assert ("auc" in second["evaluate"]) == (field == "minCohort")


def test_a_closing_round_does_not_show_what_the_round_before_has_held_back():
    job = make_job(4, ("mae", "mse"), role="Train", app={"script": "train.py"})
    validation = dict.fromkeys("abc", (100, {"loss": 0.5, "mae": 0.25}))
    test = dict.fromkeys("abcd", (100, {"loss": 0.7, "mae": 0.3, "mse": 0.125}))
    _, closing = release_rounds(job, [validation, test])
    assert (closing["evaluate"], closing["keptMetrics"]) == ({"loss": 0.5, "mse": 0.125}, ["loss", "mae"])


@pytest.mark.parametrize(
    ("value", "half_width", "expected"),
    [
        (0.123456, 0.021, (0.123, [0.102, 0.144])),
        (1234.5678, 0.31, (1234.6, [1234.3, 1234.9])),
        (1234.5678, 52, (1230, [1180, 1280])),
        (-0.0012345, 0.51, (-0.00123, [-0.511, 0.509])),
    ],
)
def test_a_mean_keeps_three_digits_or_the_leading_digit_of_its_half_width(value, half_width, expected):
    assert round_estimate(value, [value - half_width, value + half_width]) == expected


def test_the_file_of_results_is_removed_without_results_and_read_despite_damage(tmp_path):
    write_results(tmp_path, [{"round": 2}])
    assert read_results(tmp_path) == [{"round": 2}]
    write_results(tmp_path, [])
    assert (list(tmp_path.iterdir()), read_results(tmp_path)) == ([], [])
    assert parse_results(b'\xff\n[]\n{"round": 1}\n{"rou') == [{"round": 1}]
