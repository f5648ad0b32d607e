"""An evaluation says how many silos are missing, and only numbers over the same silos are compared."""

import math
from typing import Any

import pytest
from unit.rounds.play import Play, job, last, of, only

from umbel.core.best import describe_if_best
from umbel.rounds import actions as do
from umbel.rounds import events as ev

ALL = ""  # in place of the silo that is missing
Course = list[tuple[str, float]]  # for each round: the silo that does not evaluate, and the loss


def started(**stop: Any) -> Play:
    rounds = {"total": 50, "stopWhen": {"metric": "loss", **stop} if stop else {}}
    play = Play(job(rounds=rounds, model={"keep": {"metric": "loss"}}))
    play.join_all()
    return play


def one_round(play: Play, missing: str, loss: float, *, nan: bool = False) -> do.CloseEvaluation:
    """The silo ``missing`` declines to evaluate, or reports NaN."""
    play.updates(*last(play.done, do.OpenRound).cohort)
    for task in of(play.committed(), do.SendTask):
        if task.silo == missing and not nan:
            play.decline(missing, evaluation=True)
        else:
            metrics = {"loss": math.nan if task.silo == missing else loss}
            play.tell(ev.EvaluationArrived(task.silo, play.epoch, task.round, task.attempt, 5, metrics))
    play.evaluated(loss=loss)
    return last(play.done, do.CloseEvaluation)


def test_a_silo_that_is_not_even_connected_is_missing() -> None:
    play = Play()
    play.join("s0", "s1", "s2")
    play.wait(60)
    closed = only(play.whole_round(), do.CloseEvaluation)
    assert (closed.silos, closed.missing) == (3, 1)


@pytest.mark.parametrize("nan", [False, True])
@pytest.mark.parametrize(
    ("course", "expected"),
    [
        ([(ALL, 3.4), (ALL, 3.2), (ALL, 3.3)], 2),
        ([("s3", 0.9), ("s3", 0.8), (ALL, 3.2)], 3),
        ([(ALL, 3.2), ("s3", 0.8), (ALL, 3.3)], 1),
        ([("s3", 0.9), ("s2", 0.1), ("s3", 0.8)], 3),
    ],
)
def test_the_best_model_is_chosen_over_the_same_silos_across_restarts(course: Course, expected: int, nan: bool) -> None:
    play = started()
    best, best_round = {}, 0
    for missing, loss in course:
        closed = one_round(play, missing, loss, nan=nan)
        if value := describe_if_best(play.job, {"loss": loss}, best, closed.comparison):
            best, best_round = value, closed.round
        play = play.restart()
        play.join_all()
    assert best_round == expected


def test_the_remaining_members_are_the_reference_after_one_was_removed() -> None:
    play = started()
    one_round(play, ALL, 1.0)
    play.tell(ev.MembersChanged(frozenset({"s0", "s1", "s2"})))
    assert [one_round(play, ALL, 2.0).comparison for _ in range(2)] == ["Wider", "Same"]


@pytest.mark.parametrize(
    ("stop", "course"),
    [
        ({"atMost": 1}, [("s3", 0.9), (ALL, 3.0), *[("s3", 0.8)] * 5, (ALL, 1.0)]),
        ({"atMost": 1}, [("s3", 0.9), ("s2", 3.0), ("s2", 0.9), ("s3", 0.8)]),  # together the last two have every silo
        ({"atMost": 1}, [("s3", 0.9)] * 3),  # s3 never evaluates
        ({"plateau": {"patience": 2}}, [(ALL, 3.4), ("s3", 0.8), (ALL, 3.3), (ALL, 3.2), (ALL, 3.2), (ALL, 3.2)]),
        ({"plateau": {"patience": 2}}, [(ALL, 0.1), ("s3", 0.9), ("s3", 0.8), ("s3", 0.8), ("s3", 0.8)]),
        ({"atMost": 0}, [("s3", 0.1), *[(ALL, 3.0)] * 11, (ALL, 0.0)]),  # a hard silo that comes late is no divergence
    ],
)
def test_a_job_stops_after_the_last_of_these_evaluations(stop: dict[str, Any], course: Course) -> None:
    play = started(**stop)
    for missing, loss in course:
        assert not of(play.done, do.Finish)
        one_round(play, missing, loss)
    assert play.reason == "StopConditionMet"


@pytest.mark.parametrize(("model", "versions"), [({}, {5}), ({"keep": {"metric": "loss"}}, {2, 4, 5})])
def test_a_model_that_may_become_a_file_is_sent_exactly(model: dict[str, Any], versions: set[int]) -> None:
    play = Play(job(rounds={"total": 5}, evaluation={"everyRounds": 2}, model=model))
    play.join_all()
    for _ in range(5):
        play.whole_round()
    # An evaluation gets the model of its round, and a training that of the round before.
    sent = {(task.round if task.evaluation else task.round - 1, task.exact) for task in of(play.done, do.SendTask)}
    assert sent == {(version, version in versions) for version in range(6)}


@pytest.mark.parametrize(
    ("course", "expected"),
    [
        ([(ALL, 4), (ALL, 3), (ALL, 4)], ["Same", "Other", "Same"]),
        ([(ALL, 3), (ALL, 3), ("s3", 3), (ALL, 4)], ["Same", "Same", "Other", "Wider"]),
        ([("s3", 3), (ALL, 3), (ALL, 3)], ["Same", "Wider", "Same"]),
        ([("s3", 2), ("s2", 2), ("s3", 2)], ["Same", "Other", "Same"]),
    ],
)
def test_under_masks_the_evaluators_and_the_number_with_a_value_decide(course: Course, expected: list[str]) -> None:
    """Here a course has, in place of each loss, the number of silos that report one."""
    play = Play(job(model={"keep": {"metric": "loss"}}, rounds={"total": 9}), masked=True)
    play.join_all()
    comparisons = []
    for missing, reporters in course:
        play.updates(*last(play.done, do.OpenRound).cohort)
        play.tell(ev.Unmasked(partial=0, planned_steps=0, planning=0))
        silos = {task.silo for task in of(play.committed(), do.SendTask)} - {missing}
        play.evaluate(*silos)
        if missing:
            play.decline(missing, evaluation=True)
        play.tell(ev.EvaluationUnmasked(frozenset(silos), {"loss": reporters}))
        comparisons.append(last(play.done, do.CloseEvaluation).comparison)
        play.evaluated(loss=1.0)
    assert comparisons == expected
