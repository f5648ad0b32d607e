"""Rounds and evaluations that stay open for queued silos. The timeout is 100 s."""

from typing import Any

import pytest
from manifests import job_manifest
from unit.rounds.play import Play, job, kinds, last, of, only

from umbel.common.contracts.failure_report import MEMORY
from umbel.job import FederatedJob, parse, resolve
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds import reasons

DAY = 86_400.0
UNEVALUATED = {"everyRounds": 0}


class Centers(Play):
    """Plays an operator that reports every silo that `requeue` has sent away, until it joins again."""

    queue: frozenset[str] = frozenset()

    def requeue(self, *silos: str) -> list[do.Action]:
        seen = len(self.done)
        self.leave(*silos)
        self.queue |= set(silos)
        self.tell(ev.QueuedChanged(self.queue))
        return self.done[seen:]

    def start(self, silo: str, examples: int = 10) -> list[do.Action]:
        self.queue -= {silo}
        return self.tell(ev.QueuedChanged(self.queue)) + self.join(silo, examples=examples)

    def visit(self, silo: str, *, evaluates: bool = False) -> None:
        self.start(silo)
        self.evaluate(silo) if evaluates else self.update(silo)
        self.requeue(silo)


def centers(silos: int = 3, *, masked: bool = False, **spec: Any) -> Centers:
    spec.setdefault("activeDeadlineSeconds", int(30 * DAY))
    return Centers(job(silos, **spec), masked=masked)


def in_turn(**spec: Any) -> Centers:
    """Returns a job in round 1, in which s0 and s1 were connected once and are queued, and s2 is connected."""
    play = centers(**spec)
    for silo, examples in (("s0", 20), ("s1", 30)):
        play.start(silo, examples)
        play.requeue(silo)
    play.start("s2")
    return play


def test_a_round_invites_queued_silos_with_their_last_example_counts() -> None:
    play = in_turn()
    assert only(play.done, do.OpenRound).cohort == {"s0": 20, "s1": 30, "s2": 10}
    assert [task.silo for task in of(play.done, do.SendTask)] == ["s2"]


def test_silos_train_in_turn_and_each_gets_a_full_timeout() -> None:
    play = in_turn()
    play.update("s2")
    play.requeue("s2")
    assert of(play.wait(DAY), do.Abandon) == []
    view = play.engine.view(play.now)
    assert (view.phase, view.reason) == ("Training", reasons.WAITING_FOR_QUEUED_SILOS)
    assert (view.queued, view.seconds_left) == (3, None), "also s2, which has answered"
    assert only(play.start("s0"), do.SendTask).seconds_left == 100
    assert play.engine.view(play.now).seconds_left == 100
    assert only(play.wait(99), do.SendWrapUp).silo == "s0"
    assert only(play.update("s0"), do.Fold).away_seconds == DAY
    play.requeue("s0")
    play.wait(DAY)
    play.start("s1")
    assert play.reason == reasons.ROUND_OPEN
    outcomes = only(play.update("s1"), do.Commit).outcomes
    assert (outcomes.full, outcomes.lost, outcomes.absent) == (3, 0, 0)
    assert play.engine.idle_seconds == pytest.approx(2 * DAY + 99 * 2 / 3), "one of three silos computed for 99 s"


def test_three_preemptions_in_one_round_abandon_nothing() -> None:
    play = centers()
    play.join_all()
    play.updates("s0", "s1")
    for _ in range(3):
        play.wait(50)
        play.requeue("s2")
        play.wait(500)
        assert only(play.start("s2"), do.SendTask).seconds_left == 100
    play.leave("s2")
    play.wait(99)  # a lost connection is still waited for, so those restarts were no crashes
    play.join("s2")
    assert only(play.update("s2"), do.Commit).attempt == 1


def test_a_connected_silo_keeps_its_deadline() -> None:
    play = in_turn()
    abandoned = only(play.wait(100), do.Abandon)
    assert (abandoned.reason, abandoned.counted, abandoned.outcomes.timed_out) == (reasons.QUORUM_NOT_REACHED, True, 1)


def test_a_late_silo_gets_no_task_again_while_the_round_waits_for_others() -> None:
    play = centers(4)
    for silo in ("s0", "s1", "s2"):
        play.start(silo)
        play.requeue(silo)
    play.start("s3")
    play.wait(200)
    assert play.reason == reasons.WAITING_FOR_QUEUED_SILOS
    play.leave("s3")
    assert of(play.join("s3"), do.SendTask) == []
    play.visit("s0")
    play.visit("s1")
    play.start("s2")
    assert only(play.update("s2"), do.Commit).outcomes.timed_out == 1


def test_the_round_closes_once_the_quorum_no_longer_needs_a_queued_silo() -> None:
    play = centers(4, rounds={"quorum": 3})
    for silo in ("s0", "s1", "s2"):
        play.start(silo)
        play.requeue(silo)
    play.start("s3")
    play.update("s3")
    play.wait(DAY)
    play.visit("s0")
    assert of(play.done, do.Commit) == []
    play.start("s1")
    assert only(play.update("s1"), do.Commit).outcomes.full == 3


def test_a_silo_that_connects_late_replaces_a_queued_one_in_a_new_attempt() -> None:
    play = centers(4)
    play.join("s0", "s1", "s2")
    play.tell(ev.QueuedChanged(frozenset({"s3"})))
    play.updates("s0", "s1")
    play.requeue("s2")
    play.wait(DAY)
    actions = play.join("s3")
    assert not only(actions, do.Abandon).counted
    assert set(only(actions, do.OpenRound).cohort) == {"s0", "s1", "s3"}


def test_paused_silos_also_replace_a_queued_one() -> None:
    play = centers(4)
    play.join("s0", "s1", "s2")
    play.tell(ev.QueuedChanged(frozenset({"s3"})))
    play.updates("s0", "s1")
    assert pause(play, "s0")
    play.requeue("s2")
    assert set(only(play.join("s3"), do.OpenRound).cohort) == {"s0", "s1", "s3"}


@pytest.mark.parametrize("fault", ["raises", "is too slow"])
def test_a_failing_silo_does_not_replace_a_queued_one(fault: str) -> None:
    play = centers(4, evaluation=UNEVALUATED)
    play.join_all()
    play.requeue("s3")
    for _ in range(2):
        play.updates("s0", "s1")
        if fault == "raises":
            play.decline("s2")
        play.wait(DAY)
        play.visit("s3")
        play.committed()
    assert of(play.done, do.Abandon) == []
    assert only(play.done, do.Finish).outcome == "Complete"


def test_a_silo_has_one_timeout_to_load_its_data() -> None:
    play = in_turn()
    play.update("s2")
    play.visit("s0")
    play.wait(DAY)
    play.tell(ev.QueuedChanged(frozenset({"s0"})))
    assert of(play.wait(99), do.Abandon) == []
    assert only(play.wait(1), do.Abandon).counted


def test_a_report_during_a_dead_connection_applies_when_it_ends() -> None:
    play = centers()
    play.join_all()
    play.updates("s0", "s1")
    play.tell(ev.QueuedChanged(frozenset({"s2"})))
    assert play.reason == reasons.ROUND_OPEN
    play.leave("s2")
    assert of(play.wait(DAY), do.Abandon) == []


def test_a_new_process_gets_a_full_timeout_while_its_dead_connection_lingers() -> None:
    play = centers()
    play.join_all()
    play.updates("s0", "s1")
    play.wait(90)
    play.tell(ev.RequeuingChanged(frozenset({"s2"})))
    play.tell(ev.RequeuingChanged(frozenset()))
    assert only(play.join("s2"), do.SendTask).seconds_left == 100


def test_the_wider_report_holds_a_round_but_shortens_no_wait() -> None:
    def wait_for_commit(*, is_reported: bool) -> float:
        play = centers(4)
        play.join_all()
        play.updates("s0", "s1", "s2")
        play.leave("s3")
        play.tell(ev.RequeuingChanged(frozenset({"s3"} if is_reported else ())))
        began = play.now
        while not of(play.wait(1), do.Commit):
            pass
        return play.now - began

    assert wait_for_commit(is_reported=True) == wait_for_commit(is_reported=False) == 100
    play = centers()
    play.join_all()
    play.leave("s2")
    play.tell(ev.RequeuingChanged(frozenset({"s2"})))
    play.updates("s0", "s1")
    assert of(play.wait(DAY), do.Abandon) == []


def test_a_crash_loop_through_the_queue_still_fails_the_job() -> None:
    play = centers()
    play.join_all()
    for _ in range(2 + 3):  # two crashes are waited for, and three attempts may be abandoned
        assert of(play.done, do.Finish) == []
        play.updates("s0", "s1")
        kill(play, "s2")
        play.start("s2")
    assert only(play.done, do.Finish).reason == reasons.TOO_MANY_ABANDONED


def kill(play: Centers, silo: str) -> None:
    """The operator repeats its report of the crash while the next client is queued."""
    play.leave(silo)
    play.tell(ev.ClientsCrashed(frozenset({silo})))
    play.requeue(silo)
    play.tell(ev.ClientsCrashed(frozenset({silo})))


def with_work_of_queued_silos() -> Centers:
    play = centers()
    play.join_all()
    play.updates("s0", "s1")
    play.requeue("s0", "s1")
    play.wait(90)
    return play


@pytest.mark.parametrize("killed", ["a batch job", "a pod", "the code's process"])
def test_a_killed_client_costs_no_other_silo_its_work(killed: str) -> None:
    play = with_work_of_queued_silos()
    for _ in range(2):
        if killed == "a batch job":
            kill(play, "s2")
            play.wait(DAY)
            actions = play.start("s2")
        elif killed == "a pod":
            actions = play.leave("s2") + play.join("s2")
        else:
            actions = play.decline("s2", reason=MEMORY)
            assert kinds(actions)[:2] == ["SendCancel", "SendTask"]
        assert only(actions, do.SendTask).seconds_left == 100
        play.wait(90)
    assert only(play.update("s2"), do.Commit).attempt == 1


def test_code_that_keeps_being_killed_ends_the_attempt() -> None:
    play = with_work_of_queued_silos()
    abandoned = [bool(of(play.decline("s2", reason=MEMORY), do.Abandon)) for _ in range(3)]
    assert abandoned == [False, False, True]


def test_a_client_that_crashes_before_it_connects_is_in_a_crash_loop() -> None:
    play = with_work_of_queued_silos()
    kill(play, "s2")
    for _ in range(2):
        assert of(play.wait(DAY), do.Abandon) == []
        assert play.engine.list_crash_loops() == set()
        play.tell(ev.QueuedChanged(frozenset({"s0", "s1"})))
        play.tell(ev.ClientsCrashed(frozenset({"s2"})))
        play.tell(ev.QueuedChanged(play.queue))
    assert only(play.done, do.Abandon).counted
    assert play.engine.list_crash_loops() == {"s2"}


def test_a_silo_that_has_joined_after_a_crash_loop_counts_as_queued_again() -> None:
    play = centers()
    play.join_all()
    for _ in range(3):
        kill(play, "s2")
        play.start("s2")
    play.updates("s0", "s1")
    play.requeue("s2")
    assert of(play.wait(DAY), do.Abandon) == []
    assert play.reason == reasons.WAITING_FOR_QUEUED_SILOS


def test_a_queued_silo_replaces_one_that_keeps_disconnecting() -> None:
    """s2 is absent at the deadline, and connected again when the next attempt opens."""
    play = centers(4, evaluation=UNEVALUATED)
    play.start("s3")
    play.requeue("s3")
    play.join("s0", "s1", "s2")
    assert "s3" not in last(play.done, do.OpenRound).cohort
    play.updates("s0", "s1")
    play.wait(99)
    play.leave("s2")
    play.wait(1)
    play.join("s2")
    assert len(of(play.done, do.Abandon)) == 1
    play.updates("s0", "s1")
    assert of(play.wait(DAY), do.Abandon) == []
    play.visit("s3")
    assert of(play.done, do.Commit)


def test_a_queue_fails_a_job_only_at_its_deadline() -> None:
    play = in_turn(activeDeadlineSeconds=int(DAY))
    play.update("s2")
    assert of(play.wait(DAY - 1), do.Finish) == []
    assert only(play.wait(1), do.Finish).reason == reasons.DEADLINE_EXCEEDED


def test_a_longer_timeout_reaches_a_silo_that_came_back() -> None:
    play = in_turn()
    play.update("s2")
    play.wait(DAY)
    play.start("s0")
    play.wait(40)
    assert only(play.tell(ev.SettingsEdited({"timeoutSeconds": 300})), do.SendExtension).seconds_left == 260


def test_nothing_opens_while_every_silo_is_queued() -> None:
    """A restart of the server would lose the attempt, and its privacy budget with it."""
    play = in_turn(evaluation=UNEVALUATED)
    play.update("s2")
    play.requeue("s2")
    play.visit("s0")
    play.visit("s1")
    assert of(play.committed() + play.wait(DAY), do.OpenRound) == []
    assert play.reason == reasons.WAITING_FOR_QUEUED_SILOS
    assert len(only(play.start("s0"), do.OpenRound).cohort) == 3


def test_a_restarted_server_needs_each_silo_once() -> None:
    play = Centers(in_turn().job, snapshot=in_turn().engine.snapshot(), epoch=2)
    play.queue = frozenset({"s0", "s1", "s2"})
    play.start("s0")
    assert of(play.wait(DAY), do.OpenRound) == []
    assert "2 of them never did" in play.engine.view(play.now).message


# ---- leaving


def test_a_leaving_silo_counts_as_queued_from_its_last_update() -> None:
    play = centers()
    play.join_all()
    play.tell(ev.Leaving("s2", play.sessions["s2"], requeues=True))
    assert of(play.updates("s0", "s1", "s2"), do.Commit)
    assert {task.silo for task in of(play.committed(), do.SendTask)} == {"s0", "s1"}
    play.evaluate("s0", "s1")
    assert of(play.wait(99), do.CloseEvaluation) == []
    assert play.reason == reasons.WAITING_FOR_QUEUED_SILOS
    play.wait(1)
    assert play.reason == reasons.WAITING_FOR_ABSENT_SILOS, "no agent has confirmed the queue within a timeout"


def test_a_leaving_silo_is_not_invited_again() -> None:
    play = centers(4, evaluation=UNEVALUATED)
    play.join_all()
    play.tell(ev.Leaving("s3", play.sessions["s3"]))
    play.updates("s0", "s1", "s2", "s3")
    assert of(play.committed(), do.SendTask) == []
    assert len(only(play.join("s3"), do.OpenRound).cohort) == 4


# ---- evaluations


def after_first_commit(**spec: Any) -> Centers:
    play = in_turn(**spec)
    play.update("s2")
    play.requeue("s2")
    play.visit("s0")
    play.start("s1")
    play.update("s1")
    play.committed()
    return play


def test_an_evaluation_waits_for_queued_silos() -> None:
    play = after_first_commit()
    play.evaluate("s1")
    assert of(play.wait(DAY), do.CloseEvaluation) == []
    assert (play.phase, play.reason) == ("Evaluating", reasons.WAITING_FOR_QUEUED_SILOS)
    play.visit("s2", evaluates=True)
    play.wait(DAY)
    task = only(play.start("s0"), do.SendTask)
    assert (task.evaluation, task.seconds_left) == (True, play.job.spec.evaluation.timeout_seconds)
    closed = only(play.evaluate("s0"), do.CloseEvaluation)
    assert (closed.silos, closed.missing) == (3, 0)


def test_a_silo_that_came_back_has_one_timeout_to_evaluate() -> None:
    play = after_first_commit(evaluation={"timeoutSeconds": 30})
    play.evaluate("s1")
    play.visit("s2", evaluates=True)
    play.wait(DAY)
    play.start("s0")
    assert of(play.wait(29), do.CloseEvaluation) == []
    assert only(play.wait(1), do.CloseEvaluation).missing == 1


def test_an_evaluation_that_cannot_be_published_waits_for_nobody() -> None:
    play = after_first_commit()
    assert of(play.decline("s1", evaluation=True, reason="DECLINE_DONE") + play.wait(1), do.CloseEvaluation)


def test_an_evaluation_waits_for_the_examples_of_a_queued_silo() -> None:
    play = centers(4, privacy={"minExamples": 20})
    play.join_all()
    play.updates("s0", "s1", "s2", "s3")
    play.requeue("s3")
    play.committed()
    assert of(play.evaluate("s0", "s1", "s2") + play.wait(DAY), do.CloseEvaluation) == [], "these have 15 examples"
    play.visit("s3", evaluates=True)
    assert only(play.done, do.CloseEvaluation).silos == 4


def test_a_restarted_server_evaluates_with_silos_that_it_has_not_seen() -> None:
    earlier = after_first_commit()
    play = Centers(earlier.job, snapshot=earlier.engine.snapshot(), epoch=2)
    play.queue = frozenset({"s0", "s1", "s2"})
    for silo in ("s0", "s1", "s2"):
        play.visit(silo, evaluates=True)
    assert only(play.done, do.CloseEvaluation).silos == 3


@pytest.mark.parametrize(
    ("rounds", "waits"), [({"total": 1}, True), ({}, False), ({"stopWhen": {"metric": "loss", "atMost": 1}}, True)]
)
def test_an_evaluation_that_may_be_the_last_waits_for_a_queued_test_silo(rounds: dict[str, Any], waits: bool) -> None:
    play = Centers(job_with_test_silo(rounds=rounds))
    play.queue = frozenset({"s3"})
    for silo in ("s0", "s1", "s2"):
        play.start(silo)
    play.updates("s0", "s1", "s2")
    play.committed()
    assert bool(of(play.evaluate("s0", "s1", "s2"), do.CloseEvaluation)) is not waits
    if waits:
        play.wait(DAY)
        assert only(play.start("s3"), do.SendTask).evaluation
        assert of(play.evaluate("s3"), do.CloseEvaluation)


def test_every_evaluation_that_model_keep_may_choose_waits_for_a_queued_test_silo() -> None:
    play = Centers(job_with_test_silo(model={"keep": {"metric": "loss"}}))
    play.queue = frozenset({"s3"})
    for silo in ("s0", "s1", "s2"):
        play.start(silo)
    play.updates("s0", "s1", "s2")
    play.committed()
    assert of(play.evaluate("s0", "s1", "s2") + play.wait(DAY), do.CloseEvaluation) == []


@pytest.mark.parametrize(("total", "waits"), [(1, True), (2, False)])
def test_the_final_evaluation_waits_for_a_queued_silo_that_the_quorum_does_not_need(total: int, waits: bool) -> None:
    play = centers(4, rounds={"total": total})
    play.join_all()
    play.updates("s0", "s1", "s2", "s3")
    play.requeue("s3")
    play.committed()
    assert bool(of(play.evaluate("s0", "s1", "s2") + play.wait(DAY), do.CloseEvaluation)) is not waits


def test_the_evaluation_of_a_scripts_last_epoch_waits_for_all_queued_silos() -> None:
    play = centers(4, app={"script": "train.py", "sample": "s"}, rounds={"total": None})
    play.engine.note_script_rounds(1)
    play.join_all()
    play.updates("s0", "s1", "s2", "s3")
    play.requeue("s3")
    play.committed()
    assert of(play.evaluate("s0", "s1", "s2") + play.wait(DAY), do.CloseEvaluation) == []


def end_scripts(play: Play, *silos: str) -> None:
    opened = last(play.done, do.OpenRound)
    for silo in silos:
        play.tell(ev.Declined(silo, opened.round, opened.attempt, evaluation=False, reason="DECLINE_DONE"))


@pytest.mark.parametrize("restarts", [False, True])
def test_a_queued_test_silo_evaluates_the_final_model_of_scripts_that_end_early(restarts: bool) -> None:
    play = Centers(job_with_test_silo(app={"script": "train.py", "sample": "s"}))
    play.queue = frozenset({"s3"})
    for silo in ("s0", "s1", "s2"):
        play.start(silo)
    play.whole_round()
    end_scripts(play, "s0", "s1", "s2")
    if restarts:
        play = Centers(play.job, snapshot=play.engine.snapshot(), epoch=2)
        play.queue = frozenset({"s3"})
        for silo in ("s0", "s1", "s2"):
            play.start(silo)
        end_scripts(play, "s0", "s1", "s2")
    assert of(play.wait(DAY), do.SendTask) == [], "the training silos' metrics of this model are released"
    assert play.reason == reasons.WAITING_FOR_QUEUED_SILOS
    task = only(play.start("s3"), do.SendTask)
    assert (task.evaluation, task.round) == (True, 1)
    assert only(play.evaluate("s3"), do.CloseEvaluation).only_tests
    play.evaluated()
    end_scripts(play, "s0", "s1", "s2", "s3")
    assert (play.phase, play.engine.view(play.now).warnings) == ("Complete", {})


def test_test_silos_with_a_pooled_value_do_not_evaluate_a_model_twice() -> None:
    """The difference of the two values would be the metrics of s6."""
    silos = [{"name": f"s{i}", "dataset": "d", "role": "Train" if i < 3 else "Evaluate"} for i in range(7)]
    spec = {"app": {"script": "train.py", "sample": "s"}, "rounds": {"total": 2}, "silos": silos}
    play = Centers(resolve(parse(job_manifest("demo", spec))))
    play.queue = frozenset({"s6"})
    for number in range(6):
        play.start(f"s{number}", examples=20)
    play.whole_round()
    for _ in range(2):  # the second attempt lets the test silos' scripts end
        end_scripts(play, *(f"s{number}" for number in range(6)))
    assert play.phase == "Complete"
    assert "lacks 1 of 4 test silos, which were queued" in play.restart().engine.view(play.now).warnings["SilosMissing"]


def test_no_round_opens_while_only_a_test_silo_is_connected() -> None:
    play = Centers(job_with_test_silo())
    for silo in ("s0", "s1", "s2"):
        play.start(silo)
    play.tell(ev.Suspended())
    play.requeue("s0", "s1", "s2")
    play.join("s3")
    assert of(play.tell(ev.Resumed()) + play.wait(DAY), do.OpenRound) == []


def test_the_initial_evaluation_waits_for_a_queued_test_silo() -> None:
    play = Centers(job_with_test_silo(evaluation={"initial": True}))
    play.queue = frozenset({"s3"})
    for silo in ("s0", "s1", "s2"):
        play.start(silo)
    assert of(play.evaluate("s0", "s1", "s2") + play.wait(DAY), do.CloseEvaluation) == []
    play.visit("s3", evaluates=True)
    assert only(play.done, do.CloseEvaluation).is_initial


def job_with_test_silo(**spec: Any) -> FederatedJob:
    silos = [{"name": f"s{i}", "dataset": "d"} for i in range(4)]
    silos[3]["role"] = "Evaluate"
    rounds = {"total": 2, "timeoutSeconds": 100, "quorum": 3, **spec.pop("rounds", {})}
    spec["results"] = {"bySilo": True}
    return resolve(parse(job_manifest("demo", {"app": {"client": "c:app"}, "rounds": rounds, "silos": silos, **spec})))


def test_the_scripts_of_queued_silos_run_to_their_ends() -> None:
    play = in_turn(app={"script": "train.py", "sample": "s"}, rounds={"total": 1}, evaluation=UNEVALUATED)
    play.update("s2")
    play.requeue("s2")
    play.visit("s0")
    play.start("s1")
    play.update("s1")
    play.committed()
    for silo in ("s1", "s0", "s2"):
        assert of(play.done, do.Finish) == []
        if silo != "s1":
            play.wait(DAY)
            assert only(play.start(silo), do.SendTask).ending
        play.tell(ev.Declined(silo, 2, 1, evaluation=False, reason="DECLINE_DONE"))
    assert only(play.done, do.Finish).message == "1 rounds committed"


# ---- jobs whose silos have to meet


@pytest.mark.parametrize("masked", [True, False], ids=["masked", "sampled"])
def test_other_jobs_hold_no_round_but_count_no_attempt_either(masked: bool) -> None:
    play = centers(masked=True) if masked else centers(4, rounds={"updates": 3})
    play.join("s0", "s1", "s2")
    play.queue = frozenset() if masked else frozenset({"s3"})
    play.tell(ev.QueuedChanged(play.queue))
    for _ in range(4):
        play.updates("s0", "s1")
        assert not only(play.requeue("s2"), do.Abandon).counted
        assert of(play.wait(DAY), do.OpenRound) == []
        assert play.reason == reasons.WAITING_FOR_QUEUED_SILOS
        assert play.engine.view(play.now).message.endswith("needs 3 silos connected at the same time")
        assert of(play.start("s2"), do.OpenRound)


def test_an_attempt_counts_if_it_would_have_failed_without_the_queue_too() -> None:
    play = centers()
    play.join_all()
    play.requeue("s2")
    assert only(play.decline("s0"), do.Abandon).counted


# ---- the remaining time


def test_the_estimate_has_the_mean_wait_for_queues() -> None:
    """Three rounds of 10 s without a queue, and one with a wait of 400 s: 110 s a round. The median would say 10."""
    play = centers(rounds={"total": 10}, evaluation=UNEVALUATED)
    play.join_all()
    for number in range(4):
        if number == 1:
            play.requeue("s2")
            play.updates("s0", "s1")
            play.wait(400)
            play.start("s2")
        play.wait(10)
        play.updates("s0", "s1", "s2")
        play.committed()
    assert play.engine.view(play.now).seconds_to_end == 6 * 110
    assert play.restart().engine.view(play.now + 5).seconds_to_end == 6 * 110
    continued = play.restart(play.engine.snapshot() | {"inherited": 2})
    assert continued.engine.view(continued.now).seconds_to_end == 6 * (10 + 400 / 2)


# ---- pausing


def pause(play: Play, silo: str) -> bool:
    return [end.reason for end in of(play.tell(ev.PauseAsked(silo, play.sessions[silo])), do.EndSession)] == ["PAUSED"]


def with_paused_silo(silos: int = 4, **spec: Any) -> Centers:
    """Returns a job in round 2, whose silo s0 has paused in round 1."""
    play = centers(silos, evaluation=UNEVALUATED, rounds={"total": 5}, **spec)
    play.join_all()
    play.update("s0")
    assert pause(play, "s0")
    assert play.engine.list_paused_without_work() == {"s0"}
    play.updates(*(f"s{i}" for i in range(1, silos)))
    play.committed()
    return play


def test_a_round_invites_and_wakes_a_paused_silo() -> None:
    play = with_paused_silo()
    assert (last(play.done, do.OpenRound).round, len(last(play.done, do.OpenRound).cohort)) == (2, 4)
    assert play.engine.list_paused_without_work() == set()
    play.updates("s1", "s2", "s3")
    play.tell(ev.QueuedChanged(frozenset({"s0"})))
    assert of(play.wait(60), do.Commit) == []
    assert only(play.start("s0"), do.SendTask).seconds_left == 40
    assert only(play.update("s0"), do.Commit).outcomes.full == 4
    play.committed()
    assert play.engine.view(play.now).warnings == {}


def test_after_a_missed_deadline_a_paused_silo_is_an_absent_one() -> None:
    play = with_paused_silo()
    play.updates("s1", "s2", "s3")
    play.tell(ev.QueuedChanged(frozenset({"s0"})))
    assert only(play.wait(100), do.Commit).outcomes.full == 3
    assert set(only(play.committed(), do.OpenRound).cohort) == {"s1", "s2", "s3"}


def test_a_paused_silo_that_is_queued_and_needed_holds_the_round() -> None:
    play = with_paused_silo(3)
    play.updates("s1", "s2")
    play.tell(ev.QueuedChanged(frozenset({"s0"})))
    assert of(play.wait(DAY), do.Abandon) == []
    assert only(play.start("s0"), do.SendTask).seconds_left == 100


def test_a_job_advances_when_all_silos_are_paused() -> None:
    play = centers()
    play.join_all()
    play.updates("s0", "s1", "s2")
    assert [pause(play, silo) for silo in ("s0", "s1", "s2")] == [True] * 3
    assert only(play.committed(), do.OpenEvaluation).cohort == {"s0", "s1", "s2"}
    assert play.engine.list_paused_without_work() == set()
    play.wait(20)
    assert len(of(play.join_all(), do.SendTask)) == 3


@pytest.mark.parametrize("report_ends", ["before the pause", "after the pause"])
def test_a_late_report_does_not_make_a_paused_silo_queued(report_ends: str) -> None:
    play = centers()
    play.join_all()
    play.tell(ev.QueuedChanged(frozenset({"s0"})))
    play.update("s0")
    if report_ends == "before the pause":
        play.tell(ev.QueuedChanged(frozenset()))
    assert pause(play, "s0")
    assert play.engine.view(play.now).queued == 0
    play.tell(ev.QueuedChanged(frozenset()))
    assert play.engine.view(play.now).queued == 0
    play.tell(ev.QueuedChanged(frozenset({"s0"})))
    assert play.engine.view(play.now).queued == 1, "its next start"


@pytest.mark.parametrize("third_silo", ["dead", "queued"])
def test_a_batch_job_gives_up_its_allocation_after_an_hour_without_a_quorum(third_silo: str) -> None:
    def is_paused(seconds: float) -> bool:
        play.wait(seconds)
        return bool(of(play.tell(ev.PauseAsked("s0", play.sessions["s0"], if_stalled=True)), do.EndSession))

    play = centers()
    play.queue = frozenset({"s2"} if third_silo == "queued" else ())
    play.start("s0")
    play.start("s1")
    assert [is_paused(3599), is_paused(1)] == [False, third_silo == "dead"]
    assert len(only(play.start("s2"), do.OpenRound).cohort) == 3
    assert play.engine.list_paused_without_work() == set()


def test_a_silo_with_a_task_does_not_pause() -> None:
    play = centers()
    play.join_all()
    assert not pause(play, "s0")


def test_a_silo_that_has_to_declare_again_does_not_pause() -> None:
    play = centers(4)
    play.join_all()
    play.decline("s0", reason="DECLINE_NOT_ELIGIBLE")
    assert not pause(play, "s0")


@pytest.mark.parametrize("masked", [True, False], ids=["masked", "sampled"])
def test_other_jobs_allow_no_pause(masked: bool) -> None:
    play = centers(masked=True) if masked else centers(4, rounds={"updates": 3})
    play.join("s0")
    assert not play.engine.allows_pauses
    assert not pause(play, "s0")


def test_an_edit_that_ends_pausing_wakes_the_paused_silos() -> None:
    play = centers(4)
    play.join_all()
    play.update("s0")
    assert pause(play, "s0")
    play.tell(ev.SettingsEdited({"updates": 3, "quorum": 3}))
    assert play.engine.paused == set()
