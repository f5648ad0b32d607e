"""When the operator wakes a paused client, and what the job's status says meanwhile."""

from dataclasses import replace
from typing import Any

import pytest

from umbel_operator.cli.results import job_screen
from umbel_operator.hub.control.turn_queue import TurnQueue
from umbel_operator.hub.job_queue import STALL_SECONDS, JobQueue, Request, Turn
from umbel_operator.hub.planning.plan import Apply
from umbel_operator.hub.planning.silence import TOLERATED_SECONDS
from umbel_operator.hub.planning.turns import next_turn

from .world import NOW, SILOS, World

FAST = SILOS[-1]
GPU = frozenset({"nvidia.com/gpu"})


def client_of(world: World, silo: str = FAST) -> dict[str, Any]:
    return next(client for client in world.clients.values() if client["spec"]["silo"] == silo)


def wake(world: World) -> str:
    world.settle(agents=False)
    return str(client_of(world)["spec"]["pausing"]["wake"])


def serve(world: World, state: str, phase: str = "Training", **more: Any) -> None:
    rows = [{"name": silo, "state": state if silo == FAST else "Connected"} for silo in SILOS]
    world.serve(phase, rounds=1, silos=rows, **more)


def report(world: World, reason: str, pause: str = "first") -> None:
    """Makes the fast silo's agent report this reason of its condition Ready."""
    status = client_of(world)["status"]
    status["conditions"][1] = {"type": "Ready", "status": str(reason == "Running"), "reason": reason}
    status["pause"] = pause
    world.settle(agents=False)


def row(world: World) -> dict[str, str]:
    return dict(world.status["silos"]["rows"][-1])


@pytest.fixture
def world() -> World:
    """A job whose last silo is paused, while the server has no work for it."""
    world = World()
    world.keeps_little = True
    world.silo(FAST, pauses=True)
    world.settle()
    serve(world, "Connected")
    world.settle()
    world.events.clear()
    serve(world, "Paused")
    report(world, "Paused")
    return world


def test_only_the_client_of_a_silo_that_pauses_has_the_field(world: World) -> None:
    assert [client_of(world, silo)["spec"].get("pausing") for silo in SILOS] == [None, None, None, {"wake": ""}]


@pytest.mark.parametrize(
    ("state", "expected"),
    [("Paused", ""), ("Connected", ""), ("Starting", "first"), ("Disconnected", "first"), ("Unheard of", "first")],
)
def test_a_client_is_woken_unless_the_server_has_no_work_for_it(world: World, state: str, expected: str) -> None:
    serve(world, state)
    assert wake(world) == expected


def test_a_pause_costs_one_write_of_one_client(world: World) -> None:
    serve(world, "Starting")
    assert [action.obj["spec"]["silo"] for action in world.plan().actions if isinstance(action, Apply)] == [FAST]
    assert wake(world) == "first"
    report(world, "Running", pause="")
    serve(world, "Paused")
    report(world, "Paused", pause="second")
    assert wake(world) == "first"
    serve(world, "Starting")
    assert wake(world) == "second"


@pytest.mark.parametrize(("outcome", "expected"), [("Complete", "first"), ("Failed", "")])
def test_a_client_is_woken_for_the_final_model(world: World, outcome: str, expected: str) -> None:
    serve(world, "Ended", outcome, reason="AllRoundsCommitted")
    assert wake(world) == expected
    assert world.desired()[FAST] == "Running"


def test_a_client_is_woken_if_a_running_server_stays_silent(world: World) -> None:
    world.server, world.silent_since = None, world.now
    assert wake(world) == ""
    world.now += TOLERATED_SECONDS
    assert wake(world) == "first"


def test_a_paused_silo_is_shown_as_paused_and_counts_as_ready(world: World) -> None:
    assert row(world) == {"name": FAST, "state": "Paused"}
    assert world.status["silos"]["summary"] == "4/4"
    assert "Paused" in "\n".join(job_screen.lines(world.obj))
    assert not [warning for warning in job_screen.warnings(world.obj) if FAST in warning]


@pytest.mark.parametrize("state", ["Starting", "Disconnected"])
def test_waking_up_causes_no_warning(world: World, state: str) -> None:
    serve(world, state)
    for reason in ("Paused", "Pending", "Submitting", "Queued", "Starting"):
        report(world, reason)
        assert row(world)["state"] == ("WaitingForTurn" if reason == "Queued" else "Starting")
        assert world.said("SilosReady") == ("True", "AllReady")
        assert "absent" not in world.condition("Progressing")["message"]
        assert "silosNotReady" not in world.status
    assert world.events == []


def test_a_paused_silo_whose_agent_is_silent_is_not_ready(world: World) -> None:
    world.silo(FAST, alive=False)
    world.settle(agents=False)
    assert world.status["silosNotReady"] == {"AgentSilent": 1}


@pytest.mark.parametrize(
    ("facts", "limits", "is_kept"),
    [
        ({}, {}, True),
        ({"has_pods": False}, {}, False),
        ({"has_pods": False}, {"nvidia.com/gpu": "1"}, True),
        ({"has_pods": False, "uses_slurm": True}, {"nvidia.com/gpu": "1"}, False),
    ],
)
def test_the_hub_keeps_the_room_of_a_pod_or_of_a_machines_gpu(facts: Any, limits: Any, is_kept: bool) -> None:
    world = World(silos=[{"name": silo, "dataset": "digits", "resources": {"limits": limits}} for silo in SILOS])
    world.silo(FAST, pauses=True, **facts)
    world.settle()
    serve(world, "Paused")
    report(world, "Paused")
    turn = world.plan().turn
    assert turn is not None
    assert turn.request.paused == ({FAST} if is_kept else set())


# ---- turns

OLDER = Request("older", (0.0, "", "older"), {FAST: GPU}, trains=True, begun=True, pausing=frozenset({FAST}))
PAUSED = replace(OLDER, paused=frozenset({FAST}))
YOUNGER = Request("younger", (1.0, "", "younger"), {FAST: GPU}, pausing=frozenset({FAST}))


def queue_with(older: Request, *others: Turn) -> JobQueue:
    return JobQueue({"older": Turn(older, "Admitted"), **{turn.request.uid: turn for turn in others}})


def test_another_job_starts_only_while_the_client_is_not_paused() -> None:
    waiting = next_turn(YOUNGER, queue_with(PAUSED), NOW)
    assert (waiting.stage, waiting.busy) == ("Waiting", {FAST})
    assert next_turn(YOUNGER, queue_with(OLDER, waiting), NOW).stage == "Admitted"


def test_a_job_that_did_not_fit_leaves_no_pod_for_the_next_pause() -> None:
    waiting = next_turn(replace(YOUNGER, lacks={FAST: GPU}), queue_with(OLDER), NOW)
    assert not waiting.runs_in(FAST)
    assert not next_turn(YOUNGER, queue_with(OLDER, waiting), NOW).runs_in(FAST)
    assert next_turn(YOUNGER, JobQueue({"younger": waiting}), NOW).runs_in(FAST)


def test_a_stalled_job_does_not_keep_the_room_forever() -> None:
    stalled = Turn(replace(PAUSED, trains=False), "Admitted", since=NOW)
    queue = JobQueue({"older": stalled, "younger": next_turn(YOUNGER, queue_with(PAUSED), NOW)})
    assert next_turn(stalled.request, queue, NOW + STALL_SECONDS).stage == "Waiting"


def test_the_end_of_a_pause_wakes_the_waiting_job() -> None:
    woken: list[str] = []
    turns = TurnQueue(woken.append)
    without_gpu = {FAST: frozenset()}
    turns.store("older", Turn(replace(PAUSED, needs=without_gpu), "Admitted"), NOW)
    turns.store("younger", next_turn(replace(YOUNGER, needs=without_gpu), turns.seen_by("younger"), NOW), NOW)
    woken.clear()
    turns.store("older", Turn(replace(OLDER, needs=without_gpu), "Admitted"), NOW)
    assert woken == ["younger"]
