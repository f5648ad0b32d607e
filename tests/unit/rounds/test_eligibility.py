"""Silos that their own rules keep away: they get no task until they declare again, and the job does not fail for it."""

import pytest

from umbel.rounds import actions as do
from umbel.rounds import reasons

from .play import Play, job, last, of

NOT_ELIGIBLE = "DECLINE_NOT_ELIGIBLE"


def away(play: Play, *silos: str) -> None:
    for silo in silos:
        play.decline(silo, reason=NOT_ELIGIBLE)


def test_a_round_closes_without_an_ineligible_silo_and_the_next_does_not_invite_it() -> None:
    play = Play(job(evaluation={"everyRounds": 0}))
    play.join_all()
    away(play, "s0")
    play.updates("s1", "s2", "s3")
    assert last(play.done, do.Commit).outcomes.declined == 1
    play.committed()
    assert set(last(play.done, do.OpenRound).cohort) == {"s1", "s2", "s3"}


def test_an_ineligible_silo_is_invited_again_after_it_declares_or_reconnects() -> None:
    for back in (lambda play: play.declare("s0"), lambda play: play.join("s0")):
        play = Play(job(evaluation={"everyRounds": 0}))
        play.join_all()
        away(play, "s0")
        back(play)
        play.updates("s1", "s2", "s3")
        play.committed()
        assert set(last(play.done, do.OpenRound).cohort) == {"s0", "s1", "s2", "s3"}


def test_a_silo_that_declined_for_another_reason_is_invited_again() -> None:
    play = Play(job(evaluation={"everyRounds": 0}))
    play.join_all()
    play.decline("s0")
    play.updates("s1", "s2", "s3")
    play.committed()
    assert "s0" in last(play.done, do.OpenRound).cohort


def test_a_silo_that_is_ineligible_for_an_evaluation_is_not_invited_to_the_next_round() -> None:
    play = Play()
    play.join_all()
    play.updates("s0", "s1", "s2", "s3")
    play.committed()
    play.decline("s0", evaluation=True, reason=NOT_ELIGIBLE)
    play.evaluate("s1", "s2", "s3")
    play.evaluated()
    assert set(last(play.done, do.OpenRound).cohort) == {"s1", "s2", "s3"}


def test_a_job_waits_through_the_day_of_silos_that_work_at_night() -> None:
    """An attempt that only ineligible silos prevented does not count, however often it happens."""
    play = Play(job(rounds={"maxConsecutiveAbandoned": 2}))
    play.join_all()
    for _ in range(5):
        away(play, "s0", "s1")
        assert not last(play.done, do.Abandon).counted
        assert (play.phase, play.reason) == ("Gathering", reasons.QUORUM_NOT_ELIGIBLE)
        opened = len(of(play.done, do.OpenRound))
        play.wait(10_000)
        assert len(of(play.done, do.OpenRound)) == opened, "nobody can be asked"
        play.declare("s0")
        assert set(last(play.done, do.OpenRound).cohort) == {"s0", "s2", "s3"}
        play.declare("s1")
        away(play, "s0")
        play.declare("s0")


@pytest.mark.parametrize("gone", [False, True])
def test_an_attempt_with_late_or_lost_members_counts_as_a_failure(gone: bool) -> None:
    play = Play()
    play.join_all()
    away(play, "s0")
    play.update("s1")
    if gone:
        play.leave("s2", "s3")
    play.wait(100)
    assert last(play.done, do.Abandon).counted


def test_an_attempt_that_failed_for_other_reasons_too_counts() -> None:
    play = Play()
    play.join_all()
    away(play, "s0")
    play.decline("s1")
    play.decline("s2")
    assert last(play.done, do.Abandon).counted


@pytest.mark.parametrize("reason", ["DECLINE_ERROR", NOT_ELIGIBLE])
def test_a_declined_invitation_lowers_the_return_rate(reason: str) -> None:
    """This also holds for an abandoned attempt: the next one invites more members."""
    play = Play(job(8, rounds={"total": 3, "updates": 3, "quorum": 3}, evaluation={"everyRounds": 0}))
    play.join_all()
    assert play.engine.snapshot()["returns"]["resolved"] == 0
    first = last(play.done, do.OpenRound).cohort
    assert len(first) < 8
    for silo in first:
        play.decline(silo, reason=reason)
        play.declare(silo)
        if of(play.done, do.Abandon):
            break
    after = play.engine.snapshot()["returns"]
    assert after["returned"] == 0
    assert after["resolved"] >= 1
    assert len(last(play.done, do.OpenRound).cohort) > len(first)
