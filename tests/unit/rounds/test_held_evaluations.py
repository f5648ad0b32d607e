"""Evaluations that absent silos keep below the thresholds: three silos, and eleven examples. Each silo has five."""

from typing import Any

import pytest
from unit.rounds.play import Play, job, of, only

from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds import reasons

DAY = 86_400.0
SCRIPT = {"script": "train.py", "sample": "s"}


def evaluating(silos: int = 3, *, masked: bool = False, **spec: Any) -> Play:
    play = Play(job(silos, **spec), masked=masked)
    play.join_all()
    play.updates(*play.sessions)
    if masked:
        play.tell(ev.Unmasked(partial=0, planned_steps=0, planning=0))
    play.committed()
    return play


def test_a_paused_silo_that_is_not_woken_in_time_holds_the_evaluation() -> None:
    play = Play(job(3))
    play.join_all()
    play.update("s2")
    play.tell(ev.PauseAsked("s2", play.sessions["s2"]))
    play.updates("s0", "s1")
    play.committed()
    assert of(play.evaluate("s0", "s1") + play.wait(DAY), do.CloseEvaluation) == []
    view = play.engine.view(play.now)
    assert (view.phase, view.reason, view.seconds_left) == ("Evaluating", reasons.WAITING_FOR_ABSENT_SILOS, None)
    assert only(play.join("s2"), do.SendTask).seconds_left == 120
    assert only(play.evaluate("s2"), do.CloseEvaluation).silos == 3


@pytest.mark.parametrize(("min_examples", "waits"), [(15, False), (16, True)])
def test_an_absent_silo_is_waited_for_only_below_the_thresholds(min_examples: int, waits: bool) -> None:
    play = evaluating(4, privacy={"minExamples": min_examples}, app=SCRIPT)
    play.leave("s3")
    assert bool(of(play.evaluate("s0", "s1", "s2") + play.wait(DAY), do.CloseEvaluation)) is not waits


def test_a_silo_that_connects_after_the_opening_is_invited_if_it_is_needed() -> None:
    play = Play(job(4))
    play.join("s0", "s1", "s2")
    play.wait(60)
    play.updates("s0", "s1", "s2")
    play.committed()
    play.join("s3")
    play.leave("s2")
    assert only(play.evaluate("s0", "s1") + play.wait(120), do.SendTask).silo == "s3"
    play.evaluate("s3")
    assert only(play.done, do.CloseEvaluation).silos == 3


def test_a_skipped_report_counts_as_an_answer() -> None:
    play = evaluating(6)
    play.leave("s3", "s4", "s5")
    for silo in ("s0", "s1", "s2"):
        play.decline(silo, evaluation=True, reason="DECLINE_DONE")
    play.wait(120)
    assert of(play.done, do.CloseEvaluation)


def test_a_script_waits_for_a_silo_that_is_not_eligible_now() -> None:
    play = evaluating(app=SCRIPT)
    play.decline("s2", evaluation=True, reason="DECLINE_NOT_ELIGIBLE")
    assert of(play.evaluate("s0", "s1") + play.wait(DAY), do.CloseEvaluation) == []
    assert only(play.declare("s2"), do.SendTask).evaluation
    assert only(play.evaluate("s2"), do.CloseEvaluation).silos == 3


def test_a_silo_whose_client_has_failed_is_not_waited_for() -> None:
    play = evaluating()
    play.leave("s2")
    play.evaluate("s0", "s1")
    play.wait(DAY)
    assert only(play.tell(ev.ClientFailed("s2")), do.CloseEvaluation).missing == 1


def test_the_wait_ends_at_the_deadline_of_the_job() -> None:
    play = evaluating(activeDeadlineSeconds=int(DAY))
    play.leave("s2")
    assert of(play.evaluate("s0", "s1") + play.wait(DAY - 1), do.Finish) == []
    play.wait(1)
    assert only(play.evaluated(), do.Finish).reason == reasons.DEADLINE_EXCEEDED


def test_a_restarted_server_goes_on_waiting() -> None:
    play = evaluating().restart()
    play.join("s0", "s1")
    play.wait(60)
    assert of(play.evaluate("s0", "s1") + play.wait(DAY), do.CloseEvaluation) == []
    assert only(play.join("s2"), do.SendTask).evaluation


def test_a_secure_sum_is_repeated_when_its_silos_are_back() -> None:
    play = evaluating(masked=True)
    play.leave("s2")
    assert of(play.evaluate("s0", "s1") + play.wait(DAY), do.Unmask) == []
    assert play.reason == reasons.QUORUM_NOT_CONNECTED
    assert len(only(play.join("s2"), do.OpenEvaluation).cohort) == 3
    assert len(only(play.evaluate("s0", "s1", "s2"), do.Unmask).survivors) == 3
