"""A drain costs no attempt, and evictions for a client's own use end the job. The timeout is 100 s."""

import pytest
from unit.rounds.play import Play, job, of, only

from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds import reasons

EVICTED = frozenset({"s2"})


def evict(play: Play) -> None:
    play.tell(ev.Leaving("s2", play.sessions["s2"], requeues=True))
    play.leave("s2")


@pytest.mark.parametrize(("agent_reports", "seconds_away"), [(True, 3600), (False, 90)])
def test_four_drains_abandon_no_attempt(agent_reports: bool, seconds_away: int) -> None:
    play = Play(job(3, activeDeadlineSeconds=86_400))
    play.join_all()
    play.updates("s0", "s1")
    for _ in range(4):
        play.wait(50)
        evict(play)
        play.tell(ev.RequeuingChanged(EVICTED if agent_reports else frozenset()))
        play.wait(seconds_away)
        play.tell(ev.RequeuingChanged(frozenset()))
        assert only(play.join("s2"), do.SendTask).seconds_left == 100
    assert only(play.update("s2"), do.Commit).attempt == 1
    assert of(play.done, do.Abandon) == []


def test_a_client_that_is_evicted_for_its_own_use_in_every_task_fails_the_job() -> None:
    play = Play(job(3))
    play.join_all()
    for _ in range(12):
        play.updates("s0", "s1")
        play.wait(60)
        evict(play)
        play.tell(ev.ClientsCrashed(EVICTED))
        play.wait(10)
        if of(play.done, do.Finish):
            break
        play.join("s2")
    assert only(play.done, do.Finish).reason == reasons.TOO_MANY_ABANDONED


@pytest.mark.parametrize(("seconds_away", "updates"), [(80, 4), (101, 3)])
def test_a_round_that_has_its_quorum_waits_until_its_timeout_for_an_evicted_silo(
    seconds_away: int, updates: int
) -> None:
    play = Play(job(4))
    play.join_all()
    play.whole_round(loss=1.0)  # which takes no time, so other absent silos are waited for only 15 s
    play.updates("s0", "s1", "s3")
    evict(play)
    play.tell(ev.RequeuingChanged(EVICTED))
    play.wait(seconds_away)
    if of(play.join("s2"), do.SendTask):
        play.update("s2")
    assert [commit.outcomes.full for commit in of(play.done, do.Commit)] == [4, updates]


def test_a_round_does_not_wait_for_an_evicted_silo_that_has_to_queue() -> None:
    play = Play(job(4))
    play.join_all()
    play.updates("s0", "s1", "s3")
    evict(play)
    assert only(play.tell(ev.QueuedChanged(EVICTED)), do.Commit).outcomes.full == 3
