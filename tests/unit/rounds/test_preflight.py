"""Round 1 waits for the silos' preflights, and does not open if one has failed."""

import asyncio
from unittest.mock import Mock

from unit.rounds.play import Play, job, of, only

from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds.preflight import LEDGER_SECONDS
from umbel.server.members import preflights


def changed(*running: str, **failed: str) -> ev.PreflightChanged:
    return ev.PreflightChanged(frozenset(running), failed)


def waiting_for_s3() -> Play:
    play = Play(job(preflight=True))
    play.tell(changed("s3"))
    play.join("s0", "s1", "s2")
    play.wait(500)
    assert (of(play.done, do.OpenRound), play.reason) == ([], "Preflight")
    return play


def test_a_slow_preflight_is_waited_for_beyond_gather_seconds() -> None:
    play = waiting_for_s3()
    play.join("s3")
    assert len(only(play.tell(changed()), do.OpenRound).cohort) == 4


def test_a_failure_ends_the_job_once_the_others_have_ended_theirs() -> None:
    play = Play(job(preflight=True))
    assert not of(play.tell(changed("s2", s3="Data")), do.Finish)
    end = only(play.tell(changed(s2="Code", s3="Data")), do.Finish)
    assert (end.outcome, end.reason) == ("Failed", "PreflightFailed")
    assert "2 of 4 silos (Code, Data)" in end.message


def test_a_silo_that_was_removed_is_not_waited_for() -> None:
    assert of(waiting_for_s3().tell(ev.MembersChanged(frozenset(["s0", "s1", "s2"]))), do.OpenRound)


def test_once_a_round_has_opened_there_is_no_preflight_even_after_a_restart() -> None:
    play = Play(job(preflight=True))
    assert play.engine.preflight_is_due()
    play.join_all()
    assert not play.engine.preflight_is_due()
    assert not of(play.restart().tell(changed(s3="Code")), do.Finish)
    assert not Play().engine.preflight_is_due()


async def test_a_silo_that_vanishes_in_its_preflight_is_waited_for_only_briefly(monkeypatch) -> None:
    monkeypatch.setattr(preflights, "GRACE_SECONDS", 0.0)
    told: asyncio.Queue[ev.Event] = asyncio.Queue()
    followed = preflights.Preflights(Mock(timeout=100.0, patience=0.0), told.put_nowait)
    for session, silo in enumerate(("back", "gone")):
        followed.welcomed(silo, session)
        followed.left(silo, session)
    followed.welcomed("back", 2)
    events = [await told.get() for _ in range(4)]
    assert events[2:] == [changed("back", "gone"), changed("back")]


async def test_a_silo_that_crashes_in_each_preflight_gets_the_patience_only_once(monkeypatch) -> None:
    monkeypatch.setattr(preflights, "GRACE_SECONDS", 0.0)
    told: asyncio.Queue[ev.Event] = asyncio.Queue()
    followed = preflights.Preflights(Mock(timeout=36_000.0, patience=3_600.0), told.put_nowait)
    for session in range(2):
        followed.welcomed("crashing", session)
        followed.left("crashing", session)
    assert [await told.get() for _ in range(3)] == [changed("crashing"), changed("crashing"), changed()]


def test_ledgers_are_asked_for_only_when_round_1_could_open() -> None:
    play, undebited = Play(job(preflight=True)), frozenset(["s0"])
    play.tell(ev.PreflightChanged(running=frozenset(), failed={}, undebited=undebited))
    play.join("s0", "s1")
    assert play.reason == "WaitingForMembers"
    play.join("s2", "s3")
    assert (of(play.done, do.OpenRound), play.reason) == ([], "WaitingForLedgers")
    assert of(play.tell(changed()), do.OpenRound)


def may_pause(play: Play, silo: str) -> bool:
    return bool(of(play.tell(ev.PauseAsked(silo, play.sessions[silo])), do.EndSession))


def test_no_silo_gives_up_its_allocation_for_the_preflight_of_another() -> None:
    assert not may_pause(waiting_for_s3(), "s0")


def test_a_silo_that_has_put_off_its_debit_may_pause_while_the_quorum_is_missing() -> None:
    play = Play(job(preflight=True))
    play.tell(ev.PreflightChanged(running=frozenset(), failed={}, undebited=frozenset(["s0"])))
    play.join("s0")
    assert may_pause(play, "s0")


def test_round_1_does_not_wait_for_ever_for_a_silo_that_never_debits() -> None:
    play = Play(job(preflight=True))
    play.tell(ev.PreflightChanged(running=frozenset(), failed={}, undebited=frozenset(["s3"])))
    play.join("s0", "s1", "s2", "s3")
    play.wait(LEDGER_SECONDS - 1)
    assert not of(play.done, do.OpenRound)
    play.wait(1)
    assert of(play.done, do.OpenRound)


def test_a_silo_that_fails_after_the_others_have_debited_does_not_waste_their_budgets() -> None:
    play, early = Play(job(preflight=True)), frozenset(["s0", "s1", "s2"])
    play.tell(ev.PreflightChanged(running=frozenset(), failed={}, undebited=early))
    play.join(*early)
    play.wait(120)
    play.tell(changed(s3="Data"))
    assert of(play.done, do.OpenRound)
    assert not of(play.done, do.Finish)
