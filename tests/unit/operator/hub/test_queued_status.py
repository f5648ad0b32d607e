"""What a job's status, its Events and the commands say about queued silos."""

from types import SimpleNamespace

import pytest

from umbel_operator.cli import overview
from umbel_operator.cli.results import job_screen
from umbel_operator.cli.submit.as_run import JobAsRun
from umbel_operator.hub.job_metrics import job_metrics

from .world import SILOS, Object, World, record, started

WAITING = "WaitingForQueuedSilos"
MESSAGE = "the round is waiting for queued silos"
DAY = 86_400
PINNED_APP = {"client": "digits.client:app", "image": "registry.example.org/digits@sha256:" + 64 * "0"}


def client_of(world: World, silo: str) -> Object:
    return next(client for client in world.clients.values() if client["spec"]["silo"] == silo)


def report(world: World, silo: str, reason: str) -> None:
    client_of(world, silo)["status"]["conditions"][1] |= {"status": str(reason == "Running"), "reason": reason}
    world.settle(agents=False)


def server_rows(*, absent: tuple[str, ...] = ()) -> list[Object]:
    return [{"name": silo, "state": "Disconnected" if silo in absent else "Connected"} for silo in SILOS]


def on_slurm() -> World:
    world = started(app=PINNED_APP, activeDeadlineSeconds=30 * DAY)
    for silo in SILOS:
        world.silo(silo, has_pods=False, uses_slurm=True)
    world.events.clear()
    return world


def waiting(phase: str = "Training") -> World:
    """Returns a job whose second round needs one of two queued silos."""
    world = on_slurm()
    world.serve(rounds=1, silos=server_rows(), secondsToDeadline=600, secondsToEnd=1200)
    world.settle()
    world.serve(phase, rounds=1, reason=WAITING, message=MESSAGE, queued=2, silos=server_rows(absent=SILOS[:2]))
    report(world, SILOS[0], "Queued")
    report(world, SILOS[1], "Preempted")
    return world


def warning_events(world: World) -> list[str]:
    return [event.message for event in world.events if event.type == "Warning"]


def hub_warnings(world: World) -> list[str]:
    state = overview.HubState(world.now, world.now, None, "", "", silos=[], jobs=[world.obj])
    return list(overview.warnings(state))


@pytest.mark.parametrize("phase", ["Gathering", "Training", "Evaluating"])
def test_a_round_that_waits_for_queued_silos_is_no_fault(phase: str) -> None:
    world = waiting(phase)
    assert world.said("Progressing") == ("True", WAITING)
    assert world.condition("Progressing")["message"] == MESSAGE
    assert (world.status["silos"]["queued"], world.status["silosNotReady"]) == (2, {"Queued": 2})
    assert not world.status["round"].keys() & {"deadline", "expectedEnd"}
    assert not world.has("Stalled")
    assert warning_events(world) == hub_warnings(world) == list(job_screen.warnings(world.obj)) == []
    metrics = job_metrics(world.obj, [])
    assert metrics["fl_federatedjob_waiting", (WAITING,)] == 1
    assert metrics["fl_federatedjob_waiting", ("WaitingForSilos",)] == 0


def test_the_commands_say_what_the_round_waits_for() -> None:
    world = waiting()
    headline = f"{WAITING}, 1/3 rounds: {MESSAGE}"
    lines = list(job_screen.lines(world.obj))
    assert f"state    {headline}" in lines
    assert "queued   2 of 4 silos" in lines
    assert lines[-1].startswith("next     wait;")
    notes: list[str] = []
    console = JobAsRun(SimpleNamespace(note=notes.append, show=lambda status: None))
    console.show(world.obj)
    console.show(world.obj)
    assert notes.count(headline) == 1


def test_the_times_are_estimated_again_after_the_wait() -> None:
    world = waiting()
    world.now += DAY
    world.serve(rounds=1, silos=server_rows(), secondsToDeadline=600, secondsToEnd=1200)
    world.settle()
    assert world.status["round"]["deadline"] == "2027-01-16T08:10:00Z"  # the test begins on the 15th at 08:00
    assert world.status["round"]["expectedEnd"] == "2027-01-16T08:20:00Z"
    assert "queued" not in world.status["silos"]


def test_a_silo_is_counted_as_queued_although_the_round_does_not_need_it() -> None:
    world = on_slurm()
    world.serve(rounds=1, silos=server_rows(absent=SILOS[:1]))
    for reason in ("Pending", "Submitting", "QueueFull", "Queued", "PendingTimeout", "Starting"):
        report(world, SILOS[0], reason)
        assert (world.status["silos"]["queued"], world.said("Progressing")) == (1, ("True", "Training"))
    assert world.condition("Progressing")["message"] == ""
    assert warning_events(world) == []


@pytest.mark.parametrize("reason", ["Ending", "Stopped", "TimeLimit", "Preempted", "NodeFailed", "Queued"])
def test_the_end_of_an_allocation_is_no_warning(reason: str) -> None:
    world = on_slurm()
    report(world, SILOS[0], reason)
    assert warning_events(world) == hub_warnings(world) == []


@pytest.mark.parametrize("reason", ["Failed", "Held", "BudgetUsedUp"])
def test_a_client_that_needs_an_administrator_is_a_warning_during_the_wait(reason: str) -> None:
    world = waiting()
    report(world, SILOS[0], reason)
    assert len(warning_events(world)) == len(hub_warnings(world)) == 1


def test_a_pod_that_restarts_without_a_queue_is_still_a_warning() -> None:
    world = started()
    world.events.clear()
    report(world, SILOS[0], "Pending")
    assert warning_events(world) == [f"{SILOS[0]}: Pending"]


def test_the_operator_leaves_the_deadline_to_a_server_that_waits_for_queued_silos() -> None:
    world = waiting()
    world.now += 31 * DAY  # the server does not count the time in which it did not run
    world.settle(agents=False)
    assert not world.has("Failed")


@pytest.mark.parametrize(("counted", "in_a_row"), [(True, 3), (False, 0)])
def test_attempts_that_only_a_queue_has_ended_do_not_count_as_abandoned(counted: bool, in_a_row: int) -> None:
    world = on_slurm()
    mark = {} if counted else {"excused": True}
    attempts = [record(1, attempt=n, outcome="Abandoned", reason="QuorumNotReached", **mark) for n in (1, 2, 3)]
    world.serve(history=attempts)
    world.settle()
    assert job_metrics(world.obj, [])["fl_federatedjob_rounds_abandoned_in_a_row", ()] == in_a_row


def completed_with_a_queued_silo(rounds: str, **answer: bool) -> World:
    world = on_slurm()
    report(world, SILOS[0], "Queued")
    rows = [{"name": silo, "state": "Ended", "rounds": rounds if silo == SILOS[0] else "All"} for silo in SILOS]
    world.serve("Complete", rounds=3, silos=rows, **answer)
    world.settle(agents=False)
    return world


def test_a_silo_that_never_left_its_queue_is_not_called_busy() -> None:
    (warning,) = job_screen.warnings(completed_with_a_queued_silo("None").obj)
    assert warning.startswith(f"the job ended without {SILOS[0]}: it was still in its site's queue")


def test_a_queued_silo_that_misses_the_final_model_is_named() -> None:
    world = completed_with_a_queued_silo("All")
    assert not world.has("FinalModelMissed"), "the server still hands out the model"
    world.ends()
    world.settle()
    assert not world.has("FinalModelMissed"), "the client may have stored it since its agent's last poll"
    conditions = client_of(world, SILOS[0])["status"]["conditions"]
    conditions[2:] = [{"type": "Finished", "status": "False", "reason": "NoModel"}]
    world.settle(agents=False)
    assert world.said("FinalModelMissed") == ("True", "StillQueued")
    named = f"silo     the final model did not reach {SILOS[0]}, where the client was still queued"
    assert any(line.startswith(named) for line in job_screen.lines(world.obj))
    assert warning_events(world) == []
    world.clients.clear()
    world.settle()
    assert world.has("FinalModelMissed")


def test_an_outdated_report_does_not_name_a_silo_that_has_the_final_model() -> None:
    world = completed_with_a_queued_silo("All", handedOver=True)
    assert not world.has("FinalModelMissed")
    client_of(world, SILOS[0])["status"]["finalModel"] = {"round": 3}
    report(world, SILOS[0], "Finished")
    assert not world.has("FinalModelMissed")
    assert "reason" not in world.status["silos"]["rows"][0]


def test_the_row_of_a_crash_loop_does_not_say_queued() -> None:
    world = on_slurm()
    rows = server_rows(absent=SILOS[:1])
    rows[0]["reason"] = "CrashLoopBackOff"
    world.serve(rounds=1, silos=rows)
    report(world, SILOS[0], "Queued")
    crashed = {"state": "Disconnected", "reason": "CrashLoopBackOff", "category": "Crashed"}
    assert world.status["silos"]["rows"][0] == {"name": SILOS[0], **crashed}


@pytest.mark.parametrize(("reason", "shown"), [("Extended", "Training"), ("WaitingForAbsentSilos", "WaitingForSilos")])
def test_the_status_says_why_an_evaluation_stays_open(reason: str, shown: str) -> None:
    world = on_slurm()
    world.serve("Evaluating", rounds=1, reason=reason, message="the server's words", silos=server_rows())
    world.settle()
    assert world.said("Progressing") == ("True", shown)
    assert world.condition("Progressing")["message"].startswith("the server's words")


def test_the_hub_can_wake_every_client_on_slurm() -> None:
    world = on_slurm()
    world.settle()
    assert client_of(world, SILOS[0])["spec"]["pausing"] == {"wake": ""}


def test_a_job_without_its_quorum_names_the_idle_allocations() -> None:
    world = on_slurm()
    world.serve("Gathering", rounds=1, reason="QuorumNotConnected", silos=server_rows(absent=SILOS[1:]))
    world.settle()
    assert "1 silo holds its Slurm allocation" in world.condition("Progressing")["message"]
