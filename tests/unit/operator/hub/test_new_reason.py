"""A new reason takes one row. The manual, the status, Events, both sides' metrics and `umbel status` follow from it."""

import runpy
from collections.abc import Iterator
from pathlib import Path

import pytest

from umbel.status import reasons
from umbel.status.categories import Category
from umbel.status.reasons import Cause
from umbel_operator.agent.loop.metrics import client_state
from umbel_operator.cli.results import job_screen
from umbel_operator.hub.job_metrics import job_metrics

from .world import SILOS, World, started

REASONDOC = Path(__file__).parents[4] / "hack/reasondoc.py"
SILO = SILOS[-1]
NEW = "MoonIsFull"


@pytest.fixture(autouse=True)
def _remove_row() -> Iterator[None]:
    yield
    reasons.REASONS.pop(NEW, None)


def report(world: World, reason: str) -> None:
    """Lets the agent of `SILO` say that its client does not run. The server has not seen that client."""
    client = next(client for client in world.clients.values() if client["spec"]["silo"] == SILO)
    client["status"]["conditions"][1] = {"type": "Ready", "status": "False", "reason": reason}
    rows = [{"name": silo, "state": "Starting" if silo == SILO else "Connected"} for silo in SILOS]
    world.serve("Gathering", reason="QuorumNotConnected", message="too few are connected", silos=rows)
    world.events.clear()
    world.settle(agents=False)


def start_with(reason: str) -> World:
    world = started(rounds={"total": 3, "updates": 4, "quorum": 4})
    report(world, reasons.PENDING)
    report(world, reason)
    return world


@pytest.mark.parametrize(
    ("category", "counted_as", "has_event", "on_dashboard"),
    [
        ("Starting", "Starting", False, "Waiting"),
        ("Queued", "Queued", False, "Waiting"),
        ("Requeuing", "Queued", False, "Waiting"),
        ("Held", "Queued", True, "Failing"),
        ("Blocked", "Failing", True, "Failing"),
        ("Crashed", "Failing", True, "Failing"),
    ],
)
def test_everything_follows_from_the_row(category: str, counted_as: str, has_event: bool, on_dashboard: str) -> None:
    reasons.define(NEW, Category(category), Cause("the moon is full above {}", "draw the curtains"))
    world = start_with(NEW)

    assert world.status["silos"]["rows"][-1].items() >= {"reason": NEW, "category": category}.items()
    assert world.status["silosNotReady"] == {counted_as: 1}
    assert any(event.type == "Warning" and NEW in event.message for event in world.events) == has_event
    assert job_metrics(world.obj, ())["fl_federatedjob_silos_not_ready", (counted_as,)] == 1
    assert client_state(ready="False", reason=NEW, accepted="True") == on_dashboard
    assert f"the moon is full above {SILO}; draw the curtains" in "\n".join(job_screen.lines(world.obj))
    manual = runpy.run_path(str(REASONDOC))["render"]()
    assert f"| `{NEW}` | {category} | The moon is full above SILO. Draw the curtains. |" in manual


def test_a_reason_without_a_row_is_shown_as_it_is() -> None:
    world = start_with(NEW)
    assert world.status["silos"]["rows"][-1].items() >= {"reason": NEW, "category": "Unknown"}.items()
    assert any(event.type == "Warning" and NEW in event.message for event in world.events)
    assert NEW in "\n".join(job_screen.lines(world.obj))


@pytest.mark.parametrize("reason", ["QueueFull", "NodeFailed"])
def test_the_hub_and_the_silos_dashboard_agree_on_a_wait(reason: str) -> None:
    assert start_with(reason).status["silosNotReady"] == {"Queued": 1}
    assert client_state(ready="False", reason=reason, accepted="True") == "Waiting"
