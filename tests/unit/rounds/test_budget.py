"""Whose count of attempts ends a private job. Three rounds have a budget of four trainings and two evaluations."""

import pytest
from unit.rounds.play import Play, job, last, of

from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds.members.pool_membership import PoolMembership

SILOS = ("s0", "s1", "s2", "s3")


def start(unit: str = "Example") -> Play:
    privacy = {"differentialPrivacy": {"unit": unit, "epsilon": 3, "delta": 1e-6, "clip": 1}}
    metrics = [{"name": "accuracy", "min": 0, "max": 1}]
    return join(Play(job(rounds={"total": 3}, evaluation={"everyRounds": 3}, privacy=privacy, metrics=metrics)))


def join(play: Play) -> Play:
    for session, silo in enumerate(SILOS, 1):
        play.tell(ev.Joined(silo, session, 10))
    return play


def restart(play: Play, times: int) -> Play:
    for _ in range(times):
        play = join(play.restart())
    return play


def finish_evaluation(play: Play) -> tuple[int, str, str]:
    assert last(play.done, do.SendTask).exact
    play.evaluate(*SILOS)
    play.evaluated(accuracy=0.9)
    return last(play.done, do.OpenEvaluation).round, play.phase, play.reason


@pytest.mark.parametrize("unit", ["Example", "Person"])
def test_restarts_do_not_end_a_job_whose_silos_count(unit: str) -> None:
    play = start(unit)
    for _ in range(3):
        play = restart(play, 3)
        play.updates(*SILOS)
        play.committed()
    play = restart(play, 3)
    assert finish_evaluation(play) == (3, "Complete", "AllRoundsCommitted")
    assert 2.999 < play.engine.view(play.now).epsilon <= 3


@pytest.mark.parametrize(("before", "after"), [(3, 0), (0, 3)])
def test_otherwise_they_do_and_the_last_model_is_evaluated(before: int, after: int) -> None:
    play = restart(start("Member"), before)
    play.updates(*SILOS)
    play.committed()
    assert finish_evaluation(restart(play, after)) == (1, "Complete", "BudgetSpent")


def test_a_pool_under_dp_sgd_opens_no_more_attempts_than_its_budget_has() -> None:
    privacy = {"differentialPrivacy": {"unit": "Example", "epsilon": 3, "delta": 1e-6, "clip": 1}}
    privacy |= {"minCohort": 3, "allowSmallCohort": True}
    pool = job(0, pool={"name": "phones"}, rounds={"total": 3, "updates": 3}, privacy=privacy)
    snapshot = None
    opened = 0
    for epoch in range(1, 21):
        members = PoolMembership("phones", updates=3, waiting=100, rest=0, seed=7, now=1000.0)
        play = Play(pool, snapshot=snapshot, epoch=epoch, members=members)
        for number in range(10):
            play.tell(ev.Joined(f"phones/{number}", 1, 100))
        opened += len(of(play.done, do.OpenRound))
        snapshot = play.engine.snapshot()
    assert (opened, play.reason) == (4, "BudgetSpent")


def test_the_last_model_is_evaluated_when_the_silos_have_spent_their_trainings() -> None:
    play = start()
    play.whole_round()
    for silo in SILOS[:2]:
        play.decline(silo, reason="DECLINE_BUDGET_SPENT")
    assert finish_evaluation(play) == (1, "Complete", "BudgetSpent")


def test_a_spent_job_without_a_budget_for_metrics_ends_at_once() -> None:
    play = start("Member")
    play.whole_round()
    play = restart(play, 3 + 2)
    assert (play.reason, of(play.done, do.OpenEvaluation)) == ("BudgetSpent", [])


def test_a_spent_job_ends_once_its_silos_have_returned_to_evaluate() -> None:
    play = start("Member")
    play.whole_round()
    play = restart(play, 2).restart()
    play.wait(1000)
    assert play.reason == "WaitingForAbsentSilos"
    play.join_all()
    play.evaluate(*play.sessions)
    play.evaluated()
    assert (play.phase, play.reason) == ("Complete", "BudgetSpent")
