"""Buffered mode: members that still train when a round closes go on, and their updates count in a later round."""

import gc
import math

import pytest
from unit.rounds.play import Play, Steps, job, kinds, last, make_full_update, of, only

from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds.attempt import Attempt


@pytest.fixture
def play() -> Play:
    """Round 1 of 4 has opened for s0 … s5 and closes with three updates."""
    return opened(evaluation={"everyRounds": 0})


def opened(partial: str = "AsIs", **spec: object) -> Play:
    rounds = {
        "mode": "Buffered",
        "partialUpdates": partial,
        "updates": 3,
        "total": 4,
        "timeoutSeconds": 100,
        "graceSeconds": 10,
    }
    play = Play(job(6, rounds=rounds, **spec))
    # Without the suspension, the round could open before all have joined.
    play.tell(ev.Suspended())
    play.join_all()
    play.tell(ev.Resumed())
    assert len(only(play.done, do.OpenRound).cohort) == 6
    return play


def test_training_members_continue_and_only_idle_ones_get_a_task(play: Play) -> None:
    closing = play.updates("s0", "s1", "s2")
    assert kinds(closing) == ["Fold", "Fold", "Fold", "Commit"]
    following = play.committed()
    assert set(only(following, do.OpenRound).cohort) == {f"s{i}" for i in range(6)}
    assert {task.silo for task in of(following, do.SendTask)} == {"s0", "s1", "s2"}


def test_an_attempt_knows_the_oldest_round_whose_updates_it_takes(play: Play) -> None:
    oldest_rounds = [play.engine.oldest_round]
    for _ in range(2):
        play.updates("s0", "s1", "s2")
        play.committed()
        oldest_rounds.append(play.engine.oldest_round)
    for silo in ("s3", "s4", "s5"):
        play.update(silo, round=1, attempt=1)
    play.committed()
    assert [*oldest_rounds, play.engine.oldest_round] == [0, 1, 1, 3]


def test_an_update_for_an_earlier_round_weighs_less_with_every_round(play: Play) -> None:
    play.updates("s0", "s1", "s2")
    play.committed()
    one_late = only(play.update("s3", round=1, attempt=1), do.Fold)
    assert (one_late.round, one_late.rescale) == (2, pytest.approx(1 / math.sqrt(2)))
    play.updates("s0", "s1")
    play.committed()
    assert only(play.update("s4", round=1, attempt=1), do.Fold).rescale == pytest.approx(1 / math.sqrt(3))
    assert only(play.update("s0"), do.Fold).rescale == 1.0


def test_partial_work_is_rescaled_as_well() -> None:
    play = opened("Rescale", evaluation={"everyRounds": 0})
    play.updates("s0", "s1", "s2")
    play.committed()
    late = only(play.update("s3", round=1, attempt=1, steps=Steps(done=5, planned=10)), do.Fold)
    assert late.rescale == pytest.approx(2 / math.sqrt(2))


def test_an_update_counts_once(play: Play) -> None:
    play.updates("s0", "s1", "s2")
    play.committed()
    play.update("s3", round=1, attempt=1)
    again = only(play.update("s3", round=1, attempt=1), do.Reject)
    assert (again.code, again.reason) == ("ACCEPTED", "")


def test_an_update_that_comes_between_two_rounds_is_early(play: Play) -> None:
    play.updates("s0", "s1", "s2")
    arrived = make_full_update("s3", round=1)
    assert play.engine.is_early(arrived)
    assert play.engine.check_upload("s3", epoch=1, round=1, attempt=1) is None
    assert only(play.tell(arrived), do.Reject).code == "TRY_AGAIN"
    play.committed()
    assert not play.engine.is_early(arrived)
    assert kinds(play.tell(arrived)) == ["Fold"]


def test_each_task_keeps_its_own_deadline(play: Play) -> None:
    play.wait(50)
    play.updates("s0", "s1", "s2")
    play.committed()
    assert {notice.silo for notice in of(play.wait(40), do.SendWrapUp)} == {"s3", "s4", "s5"}
    assert {cancel.silo for cancel in of(play.wait(10), do.SendCancel)} == {"s3", "s4", "s5"}
    committed = only(play.updates("s0", "s1", "s2"), do.Commit)
    assert (committed.outcomes.full, committed.outcomes.timed_out) == (3, 3)


def test_a_member_that_connects_again_gets_its_own_task_again(play: Play) -> None:
    play.updates("s0", "s1", "s2")
    play.leave("s3")
    task = only(play.join("s3"), do.SendTask)
    assert (task.round, task.attempt) == (1, 1)
    play.committed()
    play.leave("s4")
    assert only(play.join("s4"), do.SendTask).round == 1


def test_the_earlier_models_in_use_are_known(play: Play) -> None:
    assert play.engine.earlier_models() == set()
    play.updates("s0", "s1", "s2")
    assert play.engine.earlier_models() == {0}
    play.committed()
    play.updates("s0", "s1")
    play.update("s3", round=1, attempt=1)
    assert play.engine.earlier_models() == {0, 1}


def test_training_members_do_not_evaluate() -> None:
    play = opened()
    play.updates("s0", "s1", "s2")
    assert only(play.committed(), do.OpenEvaluation).cohort == {"s0", "s1", "s2"}
    play.decline("s3", evaluation=True)  # it has no part in the evaluation
    assert play.engine.check_upload("s3", epoch=1, round=1, attempt=1) is None


def test_earlier_attempts_are_forgotten() -> None:
    rounds = {"mode": "Buffered", "updates": 3, "total": 50, "timeoutSeconds": 10**5}
    play = Play(job(6, rounds=rounds, evaluation={"everyRounds": 0}))
    play.join_all()
    before = attempts_in_memory()
    for number in range(40):  # three silos always go on from the round before
        tasks = {task.silo: task for task in of(play.done, do.SendTask)}
        for silo in ("s0", "s1", "s2") if number % 2 else ("s3", "s4", "s5"):
            play.update(silo, round=tasks[silo].round, attempt=tasks[silo].attempt)
        play.committed()
    assert attempts_in_memory() < before + 10


def attempts_in_memory() -> int:
    gc.collect()
    return sum(isinstance(it, Attempt) for it in gc.get_objects())


def test_training_is_cancelled_after_the_last_round(play: Play) -> None:
    for _ in range(3):
        play.updates("s0", "s1", "s2")
        play.committed()
    closing = play.updates("s0", "s1", "s2")
    assert {cancel.silo for cancel in of(closing, do.SendCancel)} == {"s3", "s4", "s5"}
    assert last(play.committed(), do.Finish).outcome == "Complete"


@pytest.mark.parametrize("event", [ev.Suspended(), ev.SettingsEdited({"total": 1})])
def test_training_is_cancelled_if_no_round_follows(play: Play, event: ev.Event) -> None:
    play.updates("s0", "s1", "s2")
    play.tell(event)
    cancelled = of(play.committed(), do.SendCancel)
    assert {(cancel.silo, cancel.round) for cancel in cancelled} == {("s3", 1), ("s4", 1), ("s5", 1)}
    assert play.engine.check_upload("s3", epoch=1, round=1, attempt=1) == ("ROUND_CLOSED", "")


def test_a_failed_checkpoint_does_not_make_running_work_stale(play: Play) -> None:
    play.updates("s0", "s1", "s2")
    play.commit_failed("CheckpointFailed")
    assert only(play.update("s3", round=1, attempt=1), do.Fold).rescale == 1.0


def test_an_update_that_waits_for_a_long_evaluation_is_not_late() -> None:
    play = opened()
    play.updates("s0", "s1", "s2")
    play.committed()
    play.wait(110)  # the tasks have 100 s; the server holds the update of s3 meanwhile
    play.evaluate("s0", "s1", "s2")
    assert not of(play.evaluated(), do.SendCancel)
    assert only(play.update("s3", round=1, attempt=1), do.Fold).round == 2


def crowd(mode: str, total: int = 4) -> Play:
    """Six of twenty silos train at a time, and three updates close a round."""
    rounds = {"mode": mode, "updates": 3, "overSelection": 2, "total": total, "graceSeconds": 10}
    play = Play(job(20, rounds=rounds, evaluation={"everyRounds": 0}, suspend=True))
    play.join_all()
    play.tell(ev.Resumed())
    return play


def test_as_many_members_train_at_all_times() -> None:
    play = crowd("Buffered", total=50)
    training = of(play.done, do.SendTask)
    for number in range(60):
        play.wait(1)
        # The index goes 0, 5, 4, 3 …, so that both old and new tasks finish.
        task = training.pop(number * 5 % 6)
        announced_cohort = last(play.done, do.OpenRound).cohort
        actions = play.update(task.silo, round=task.round, attempt=task.attempt)
        assert only(actions, do.Fold).silo in announced_cohort
        training += of(play.committed() if of(actions, do.Commit) else actions, do.SendTask)
        assert len({task.silo for task in training}) == len(training) == 6


def test_a_replacement_has_the_whole_timeout() -> None:
    play = crowd("Buffered")
    first, second, third, *_ = (task.silo for task in of(play.done, do.SendTask))
    play.wait(30)
    task = only(play.update(first), do.SendTask)
    play.wait(30)
    play.updates(second, third)
    play.committed()
    play.wait(59)
    assert task.seconds_left == 100
    assert only(play.wait(1), do.SendWrapUp).silo == only(play.wait(10), do.SendCancel).silo == task.silo


def test_a_standby_that_has_left_is_not_awaited() -> None:
    play = crowd("Buffered")
    training = [task.silo for task in of(play.done, do.SendTask)]
    play.leave(*play.sessions.keys() - training)
    outcomes = only(play.updates(*training[:3]), do.Commit).outcomes
    assert (outcomes.invited, outcomes.lost) == (6, 0)


def test_equally_fast_members_count_equally_often_whatever_their_names() -> None:
    play = crowd("Synchronous", total=400)
    opening = play.done
    for _ in range(400):
        play.updates(*(task.silo for task in of(opening, do.SendTask)[:3]))
        opening = play.committed()
    counted = [fold.silo for fold in of(play.done, do.Fold)]
    assert all(abs(counted.count(silo) - 60) < 29 for silo in play.sessions)  # 4 sigma of Bin(400, 3/20)
