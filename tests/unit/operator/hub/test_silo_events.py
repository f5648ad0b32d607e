"""The Events about a job's silos follow from the rows of its status, and not from a message."""

from typing import Any

import pytest
from manifests import silo_entries

from umbel_operator.hub.observed import SiloState

from .world import SILOS, World, started

MANY = [f"silo-{number:02}" for number in range(1, 26)]


def client_of(world: World, silo: str) -> dict[str, Any]:
    return next(client for client in world.clients.values() if client["spec"]["silo"] == silo)


def report(world: World, silo: str, reason: str) -> None:
    client_of(world, silo)["status"]["conditions"][1] = {"type": "Ready", "status": "False", "reason": reason}


def events_after_settling(world: World) -> list[tuple[str, str, str]]:
    world.events.clear()
    world.settle(agents=False)
    return [(event.type, event.reason, event.message) for event in world.events]


@pytest.mark.parametrize("silo", ["silo-20", "silo-21", "silo-25"])
def test_a_crash_among_many_queued_silos_is_reported_once_and_by_name(silo: str) -> None:
    world = World(silos=silo_entries(MANY, "digits"))
    world.silos = {name: SiloState(name, datasets=("digits",), alive=True) for name in MANY}
    world.settle()
    world.serve()
    world.settle()
    for name in MANY:
        report(world, name, "Queued")
    assert events_after_settling(world) == []
    report(world, silo, "CrashLoopBackOff")
    assert events_after_settling(world) == [("Warning", "SomeNotReady", f"{silo}: CrashLoopBackOff")]
    report(world, "silo-01", "Starting")  # which changes the condition's message
    assert events_after_settling(world) == []


def test_a_connected_silo_has_a_problem_but_no_reason() -> None:
    world = started()
    world.serve(silos=[{"name": silo, "state": "Connected"} for silo in SILOS])
    report(world, SILOS[0], "Starting")
    world.settle(agents=False)
    world.silo(SILOS[0], alive=False)
    assert [event[:2] for event in events_after_settling(world)] == [("Warning", "SomeNotReady")]
    expected = {"name": SILOS[0], "state": "Connected", "problem": "AgentSilent", "category": "Silent"}
    assert world.status["silos"]["rows"][0] == expected


@pytest.mark.parametrize("keeps_little", [False, True])
@pytest.mark.parametrize(
    ("status", "path"),
    [
        ("fine", "status"),
        ({"conditions": 7}, "status.conditions"),
        ({"conditions": ["Ready"]}, "status.conditions.0"),
        ({"conditions": [{"type": "Ready", "status": True}]}, "status.conditions.0.status"),
        ({"conditions": [{"type": "Ready", "status": "False", "message": []}]}, "status.conditions.0.message"),
        ({"pause": ["first"]}, "status.pause"),
        ({"failure": {}}, "status.failure"),
    ],
)
def test_an_agents_malformed_status_affects_only_its_silo(status: Any, path: str, keeps_little: bool) -> None:
    world = started()
    world.keeps_little = keeps_little
    client_of(world, SILOS[0])["status"] = status
    assert events_after_settling(world) == [("Warning", "SomeNotReady", f"{SILOS[0]}: MalformedReport ({path})")]
    assert [row.get("problem") for row in world.status["silos"]["rows"]] == ["MalformedReport", None, None, None]
    assert world.said("Progressing") == ("True", "Training")
    assert world.instructions is not None
    assert world.instructions.members == set(SILOS)
