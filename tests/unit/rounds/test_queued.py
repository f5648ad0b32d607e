"""Members in a queue that the quorum does not need: no round waits for them, and they do not count as failures."""

from unit.rounds.play import Play, job, last, of, only

from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds import reasons

UNEVALUATED = {"everyRounds": 0}


def queued(play: Play, *silos: str) -> list[do.Action]:
    return play.tell(ev.QueuedChanged(frozenset(silos)))


def test_a_round_opens_at_once_if_all_missing_members_are_queued() -> None:
    play = Play()
    play.join("s0", "s1", "s2")
    assert of(play.wait(5), do.OpenRound) == []
    assert set(only(queued(play, "s3"), do.OpenRound).cohort) == {"s0", "s1", "s2"}


def test_a_missing_member_that_is_not_queued_is_waited_for() -> None:
    play = Play(job(silos=5))
    play.join("s0", "s1", "s2")
    assert of(queued(play, "s3"), do.OpenRound) == []
    assert of(play.wait(59), do.OpenRound) == []
    assert of(play.wait(1), do.OpenRound)


def test_without_a_quorum_the_message_counts_the_queued_members() -> None:
    play = Play()
    play.join("s0", "s1")
    queued(play, "s2", "s3", "stranger")
    assert of(play.wait(3600), do.OpenRound) == []
    assert play.reason == reasons.WAITING_FOR_QUEUED_SILOS
    assert play.engine.view(play.now).message == (
        "2 silos are queued at their sites; silos can take turns once they have connected to this server, and 2 of "
        "them never did"
    )
    assert of(play.join("s2"), do.OpenRound), "and with the third, nobody waits for the fourth"


def test_the_message_counts_a_queued_member_that_cannot_complete_the_quorum() -> None:
    play = Play()
    play.join("s0")
    queued(play, "s1")
    assert play.engine.view(play.now).message == "1 silo is connected; a round needs 3; 1 silo is queued at its site"


def test_a_member_that_has_left_the_queue_is_waited_for() -> None:
    """Its job starts, and its session is some seconds away."""
    play = Play()
    play.join("s0", "s1", "s2")
    play.tell(ev.Suspended())
    queued(play, "s3")
    play.wait(500)
    queued(play)
    play.tell(ev.Resumed())
    assert of(play.wait(10), do.OpenRound) == []
    assert "s3" in only(play.join("s3"), do.OpenRound).cohort


def test_an_open_round_does_not_wait_for_a_member_that_is_queued_again() -> None:
    play = Play(job(rounds={"overSelection": 1}))
    play.join_all()
    play.updates("s0", "s1", "s2")
    play.leave("s3")
    assert play.phase == "Training", "a stream that breaks is usually back in 15 s"
    closed = only(queued(play, "s3"), do.Commit)
    assert (closed.outcomes.lost, closed.outcomes.queued) == (1, 1)


def test_an_evaluation_does_not_wait_for_a_member_that_is_queued_again() -> None:
    play = Play()
    play.join_all()
    play.updates("s0", "s1", "s2", "s3")
    play.committed()
    play.evaluate("s0", "s1", "s2")
    play.leave("s3")
    assert play.phase == "Evaluating"
    assert only(queued(play, "s3"), do.CloseEvaluation).round == 1


def test_a_connected_member_does_not_count_as_queued() -> None:
    """The operator's report may be some seconds old."""
    play = Play()
    queued(play, "s3")
    play.join("s3")
    queued(play, "s3")
    play.join("s0", "s1", "s2")
    play.whole_round()
    play.updates("s0", "s1", "s2")
    play.leave("s3")
    assert play.phase == "Training"
    assert of(play.wait(14.9), do.Commit) == []
    assert only(play.wait(0.1), do.Commit).outcomes.queued == 0


def count_next_cohort(*, reported_as_queued: bool) -> int:
    """Returns how many of twenty members are invited after a round in which two of five did not answer."""
    play = Play(job(20, rounds={"updates": 5}, evaluation=UNEVALUATED))
    play.join_all()
    opened = last(play.done, do.OpenRound)
    away = list(opened.cohort)[3:]
    play.updates(*list(opened.cohort)[:3])
    play.leave(*away)
    if reported_as_queued:
        queued(play, *away)
    play.wait(15)
    return len(only(play.committed(), do.OpenRound).cohort)


def test_a_queued_member_does_not_lower_the_return_rate() -> None:
    assert count_next_cohort(reported_as_queued=True) == 5, "everybody who could come back has"
    assert count_next_cohort(reported_as_queued=False) > 8


def test_a_restarted_server_assumes_no_queue_until_it_is_told() -> None:
    play = Play()
    play.join("s0", "s1")
    queued(play, "s3")
    again = play.restart()
    again.join("s0", "s1", "s2")
    assert of(again.wait(54), do.OpenRound) == []
    assert of(queued(again, "s3"), do.OpenRound)
