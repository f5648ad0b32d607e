"""Evaluation, release, and the early end of a job by its metrics."""

from typing import Any

import pytest
from manifests import job_manifest, silo_entries
from unit.rounds.play import Play, job, kinds, last, of, only

from umbel.job import parse, resolve
from umbel.manifest.migration import DEFAULTS_OF_0_10, migrate
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds import reasons


def committed(the_job: Any = None) -> Play:
    """Round 1 is committed, with everybody connected."""
    play = Play(the_job)
    play.join_all()
    play.updates(*last(play.done, do.OpenRound).cohort)
    play.committed()
    return play


def test_every_connected_member_evaluates_the_new_model() -> None:
    play = Play(job(5, rounds={"updates": 4}))
    play.join_all()
    play.updates("s0", "s1", "s2", "s3")
    play.leave("s0")
    play.wait(15)
    actions = play.committed()
    assert only(actions, do.OpenEvaluation) == do.OpenEvaluation(
        round=1, attempt=1, cohort=frozenset({"s1", "s2", "s3", "s4"})
    )
    tasks = of(actions, do.SendTask)
    assert {t.silo for t in tasks} == {"s1", "s2", "s3", "s4"}
    for task in tasks:
        assert task.evaluation is True
        assert task.round == 1
        assert task.seconds_left == 120.0


def test_an_evaluation_closes_when_each_member_has_answered_or_declined_or_is_gone() -> None:
    play = committed()
    assert kinds(play.evaluate("s0", "s1")) == ["CountEvaluation"] * 2
    play.decline("s2", evaluation=True)
    play.leave("s3")
    assert only(play.wait(15), do.CloseEvaluation).round == 1


def test_an_evaluation_closes_at_its_timeout() -> None:
    play = committed()
    play.evaluate("s0")
    assert of(play.wait(119), do.CloseEvaluation) == []
    actions = play.wait(1)
    assert {c.silo for c in of(actions, do.SendCancel)} == {"s1", "s2", "s3"}
    assert only(actions, do.CloseEvaluation).round == 1


def test_an_evaluation_without_connected_members_waits_for_them() -> None:
    play = Play()
    play.join_all()
    play.updates("s0", "s1", "s2", "s3")
    play.leave("s0", "s1", "s2", "s3")
    play.wait(15)
    assert kinds(play.committed()) == ["OpenEvaluation"]
    assert play.reason == "WaitingForAbsentSilos"


def test_a_member_that_reconnects_in_time_evaluates() -> None:
    play = committed()
    play.leave("s0")
    play.wait(5)
    task = only(play.join("s0"), do.SendTask)
    assert task.evaluation is True
    assert task.round == 1
    assert task.seconds_left == 115.0


def test_a_member_that_connects_during_an_evaluation_is_not_asked() -> None:
    play = Play(job(5, rounds={"updates": 4}))
    play.join("s0", "s1", "s2", "s3")
    play.updates("s0", "s1", "s2", "s3")
    play.committed()
    assert play.join("s4") == []
    assert play.evaluate("s4") == [do.Reject("s4", "REJECTED", "NOT_IN_COHORT")]


def test_an_answer_counts_once_and_not_after_the_close() -> None:
    play = committed()
    play.evaluate("s0")
    assert play.evaluate("s0") == [do.Reject("s0", "ACCEPTED", "")]
    play.wait(120)
    assert play.evaluate("s1") == [do.Reject("s1", "ROUND_CLOSED", "")]
    other_epoch = ev.EvaluationArrived("s1", epoch=9, round=1, attempt=1, examples=5, metrics={})
    assert play.tell(other_epoch) == [do.Reject("s1", "ROUND_CLOSED", "")]


def test_the_round_is_released_after_its_evaluation_and_the_next_one_opens() -> None:
    play = committed()
    assert of(play.evaluate("s0", "s1", "s2", "s3"), do.Release) == []
    assert play.phase == "Releasing"
    actions = play.evaluated(loss=0.5)
    assert kinds(actions)[:2] == ["Release", "OpenRound"]
    assert "SaveState" not in kinds(actions), "the release writes the state"


def test_every_second_round_and_the_last_one_are_evaluated() -> None:
    play = Play(job(rounds={"total": 5}, evaluation={"everyRounds": 2}))
    play.join_all()
    for _ in range(5):
        play.whole_round()
    assert [e.round for e in of(play.done, do.OpenEvaluation)] == [2, 4, 5]
    assert [r.round for r in of(play.done, do.Release)] == [1, 2, 3, 4, 5]


def test_without_evaluation_a_round_is_released_at_once() -> None:
    play = committed(job(evaluation={"everyRounds": 0}))
    play.whole_round()
    assert of(play.done, do.OpenEvaluation) == []
    assert only(play.done, do.Finish).outcome == "Complete"


def test_the_last_release_completes_the_job() -> None:
    play = committed()
    play.evaluate("s0", "s1", "s2", "s3")
    play.evaluated(loss=0.5)
    actions = play.whole_round(loss=0.4)
    assert kinds(actions)[-2:] == ["Release", "Finish"]
    assert (play.phase, play.reason) == ("Complete", reasons.ALL_ROUNDS_COMMITTED)
    assert play.engine.wake_at is None


def test_total_0_evaluates_the_initial_model_and_ends() -> None:
    play = Play(job(rounds={"total": 0}))
    actions = play.join_all()
    assert only(actions, do.OpenEvaluation).round == 0
    assert {t.round for t in of(actions, do.SendTask)} == {0}
    play.evaluate("s0", "s1", "s2", "s3")
    assert kinds(play.evaluated(loss=1.0)) == ["Release", "Finish"]
    assert play.phase == "Complete"


@pytest.mark.parametrize("ending", ["declined", "late"])
def test_total_0_fails_if_no_silo_evaluates(ending: str) -> None:
    play = Play(job(rounds={"total": 0}, evaluation={"timeoutSeconds": 30}))
    play.join_all()
    if ending == "declined":
        for silo in ("s0", "s1", "s2", "s3"):
            play.decline(silo, evaluation=True)
    play.wait(30)
    play.evaluated()
    assert (play.phase, play.reason) == ("Failed", reasons.NOTHING_EVALUATED)
    assert play.restart().phase == "Failed"


def test_a_training_that_is_ended_by_total_0_is_complete_even_if_no_silo_evaluates() -> None:
    play = committed(job(rounds={"total": 9}, evaluation={"timeoutSeconds": 30}))
    play.tell(ev.SettingsEdited({"total": 0}))
    play.wait(30)
    play.evaluated()
    assert play.phase == "Complete"


def test_total_0_without_evaluation_ends_at_once() -> None:
    assert kinds(Play(job(rounds={"total": 0}, evaluation={"everyRounds": 0})).done) == ["Finish"]


# ---- stopWhen, divergence


ACCURACY = [{"name": "accuracy", "min": 0, "max": 1, "better": "Higher"}]


@pytest.mark.parametrize(
    ("rule", "values"),
    [
        ({"metric": "accuracy", "atLeast": 0.9}, [0.5, 0.89, 0.9]),
        ({"metric": "loss", "atMost": 0.1}, [3.0, 0.11, 0.1]),
        ({"metric": "accuracy", "plateau": {"patience": 2, "minDelta": 0.01}}, [0.5, 0.6, 0.605, 0.595]),
        ({"metric": "loss", "plateau": {"patience": 3, "minDelta": 0.1}}, [3, 2, 1, 1, 0.95, 1.05]),
    ],
    ids=["atLeast", "atMost", "plateau of a rising metric", "plateau of a falling metric"],
)
def test_stop_when(rule: dict[str, Any], values: list[float]) -> None:
    play = Play(job(rounds={"total": 50, "stopWhen": rule}, metrics=ACCURACY))
    play.join_all()
    for value in values[:-1]:
        assert of(play.whole_round(**{rule["metric"]: value}), do.Finish) == []
    actions = play.whole_round(**{rule["metric"]: values[-1]})
    assert kinds(actions)[-2:] == ["Release", "Finish"]
    assert (play.phase, play.reason) == ("Complete", reasons.STOP_CONDITION_MET)


def test_a_withheld_metric_stops_nothing() -> None:
    play = Play(job(rounds={"total": 50, "stopWhen": {"metric": "loss", "plateau": {"patience": 1}}}))
    play.join_all()
    for _ in range(5):
        assert of(play.whole_round(), do.Finish) == []


def test_a_higher_loss_is_no_improvement_for_a_plateau() -> None:
    play = Play(job(rounds={"total": 50, "stopWhen": {"metric": "loss", "plateau": {"patience": 3}}}))
    play.join_all()
    for loss in (1.0, 0.5, 0.6, 0.7):
        assert of(play.whole_round(loss=loss), do.Finish) == []
    assert only(play.whole_round(loss=0.8), do.Finish).reason == reasons.STOP_CONDITION_MET


def test_any_change_is_an_improvement_if_neither_direction_is_better() -> None:
    rule = {"metric": "accuracy", "plateau": {"patience": 2}}
    spec = {"app": {"client": "a:b"}, "rounds": {"stopWhen": rule}, "metrics": [{"name": "accuracy"}]}
    manifest = job_manifest("demo", spec | {"silos": silo_entries(("s0", "s1", "s2", "s3"), "d")})
    play = Play(resolve(migrate(parse(manifest), DEFAULTS_OF_0_10)))  # a new job is refused
    play.join_all()
    for value in (0.5, 0.4, 0.3, 0.2, 0.1):
        assert of(play.whole_round(accuracy=value), do.Finish) == []


def losses(*values: float, **spec: Any) -> Play:
    play = Play(job(rounds={"total": 100}, **spec))
    play.join_all()
    for value in values:
        play.whole_round(loss=value)
    return play


def test_a_loss_far_above_the_best_one_ten_times_in_a_row_is_divergence() -> None:
    play = losses(2.3, 0.4, *[1e6] * 9, 0.5, *[5.0] * 9)
    assert play.phase != "Failed"
    play.whole_round(loss=5.0)
    assert (play.phase, play.reason) == ("Failed", reasons.DIVERGED)


@pytest.mark.parametrize(
    "values",
    [
        pytest.param([4e5] * 12, id="high from the beginning on"),
        pytest.param([1e5, *[2e4] * 12], id="high, and better than at first"),
        pytest.param([2.3, 0.0, *[0.01] * 12], id="perfect once"),
        pytest.param([-5.0, -9.0, *[-4.0] * 12], id="below zero"),
    ],
)
def test_a_high_loss_alone_is_no_divergence(values: list[float]) -> None:
    assert losses(*values).phase != "Failed"


def test_a_loss_at_the_top_of_its_range_counts_as_divergence() -> None:
    metrics = [{"name": "loss", "min": 0, "max": 7}]
    assert losses(2.0, *[7.0] * 10, metrics=metrics).reason == reasons.DIVERGED
    assert losses(7.0, *[7.0] * 10, metrics=metrics).phase != "Failed"


def test_an_infinite_loss_is_divergence() -> None:
    play = losses(1.0)
    for _ in range(10):
        play.whole_round(infinite=("loss",))
    assert play.reason == reasons.DIVERGED


def test_a_restarted_server_waits_for_its_silos_to_evaluate_however_short_the_gathering() -> None:
    play = Play(job(rounds={"total": 1, "gatherSeconds": 0}, evaluation={"everyRounds": 1}))
    play.join_all()
    play.updates("s0", "s1", "s2", "s3")
    play.committed()
    again = play.restart()
    assert "Release" not in kinds(again.wait(5) + again.join("s0", "s1", "s2"))
    assert len(only(again.join("s3"), do.OpenEvaluation).cohort) == 4


@pytest.mark.parametrize("ineligible", [1, 4])
def test_a_job_that_only_evaluates_says_how_many_silos_were_not_eligible(ineligible: int) -> None:
    play = Play(job(rounds={"total": 0}))
    play.join_all()
    for index, silo in enumerate(last(play.done, do.OpenEvaluation).cohort):
        play.decline(silo, evaluation=True, reason="DECLINE_NOT_ELIGIBLE" if index < ineligible else "DECLINE_ERROR")
    play.evaluated()
    end = last(play.done, do.Finish)
    assert end.reason == reasons.NOTHING_EVALUATED
    assert f"{ineligible} declined as not eligible, so start the job when their eligibility rules allow" in end.message
    assert ("held-out data" in end.message) == (ineligible < 4)
