"""The status of a Silo, from its spec and its agent's Lease."""

import json
from typing import Any

import pytest
from unit.operator.hub.world import NOW

from umbel_operator.api import names
from umbel_operator.api.conditions import timestamp
from umbel_operator.api.parts import to_json
from umbel_operator.hub.planning.agent_reports import received
from umbel_operator.hub.silos.silo_registry import SiloRegistry, plan_status

REPORT = {"version": "0.1.0", "backend": "kubernetes", "datasets": ["digits", "chest-ct"]}


def silo(before: dict[str, Any] | None = None, **spec: Any) -> dict[str, Any]:
    return {"metadata": {"name": "hospital-a", "generation": 2}, "spec": spec, "status": before or {}}


def lease(heard: float | None = NOW, report: object = REPORT) -> dict[str, Any]:
    text = report if isinstance(report, str) else json.dumps(report)
    meta = {"namespace": "umbel-silo-hospital-a", "name": "umbel-agent", "annotations": {names.AGENT_REPORT: text}}
    return {"metadata": meta, "spec": {"renewTime": timestamp(heard)} if heard else {}}


def status(item: Any, heartbeat: Any, now: float) -> Any:
    """Returns the Silo's status after the operator has looked at it."""
    after = plan_status(item, heartbeat, now)
    return item["status"] if after is None else to_json(after)


def ready(found: dict[str, Any]) -> tuple[str, str]:
    (condition,) = found["conditions"]
    assert condition["type"] == "Ready"
    return condition["status"], condition["reason"]


@pytest.mark.parametrize(
    ("item", "heartbeat", "after", "expected"),
    [
        (silo(), None, 0, ("Unknown", "NeverSeen")),
        (silo(), lease(None), 0, ("Unknown", "NeverSeen")),
        (silo(), lease(), 0, ("True", "AgentAlive")),
        (silo(), lease(), 40, ("True", "AgentAlive")),
        (silo(), lease(), 41, ("Unknown", "AgentSilent")),
        (silo(suspend=True), lease(), 0, ("False", "Suspended")),
        (silo(suspend=True), None, 0, ("False", "Suspended")),
    ],
)
def test_ready(item: dict[str, Any], heartbeat: dict[str, Any] | None, after: float, expected: tuple[str, str]) -> None:
    assert ready(status(item, heartbeat, NOW + after)) == expected


def test_the_agents_report_is_shown() -> None:
    found = status(silo(), lease(), NOW)
    assert found["agentVersion"] == "0.1.0"
    assert found["backend"] == "kubernetes"
    assert found["datasets"] == ["chest-ct", "digits"]
    assert found["lastHeartbeatTime"] == timestamp(NOW)


@pytest.mark.parametrize(
    "report",
    [
        *("{", "[]", "null", "7", "[" * 100_000, '{"datasets":' + "[" * 100_000),
        {"datasets": "all", "version": 3, "backend": None},
    ],
)
def test_an_invalid_report_is_ignored(report: object) -> None:
    found = status(silo(), lease(report=report), NOW)
    assert ready(found) == ("True", "AgentAlive")
    assert not found.keys() & {"agentVersion", "backend", "datasets"}


def test_a_report_is_bounded() -> None:
    found = status(silo(), lease(report={"datasets": [f"d{n}" for n in range(999)], "version": "v" * 999}), NOW)
    assert len(found["datasets"]) == 256
    assert len(found["agentVersion"]) == 63


def test_invalid_names_of_data_sets_are_left_out() -> None:
    """Otherwise the API server would refuse the whole status every time."""
    found = status(silo(), lease(report={"datasets": ["b", "a", "b", "x" * 64, 7, ["c"], "\ud800"]}), NOW)
    assert found["datasets"] == ["a", "b"]


@pytest.mark.parametrize("off", [-300.0, 300.0])
def test_an_agent_whose_clock_is_off_is_alive_as_long_as_its_lease_changes(off: float) -> None:
    kept = received(lease(NOW + off), None, NOW)
    for now in range(10, 60, 10):
        kept = received(lease(NOW + now + off), kept, NOW + now)
        assert ready(status(silo(), kept, NOW + now + 5)) == ("True", "AgentAlive")
    kept = received(lease(NOW + 50 + off), kept, NOW + 70)  # another field of the Lease has changed
    assert ready(status(silo(), kept, NOW + 91)) == ("Unknown", "AgentSilent")


def test_an_invalid_silo_does_not_affect_the_others() -> None:
    registry = SiloRegistry(None, lambda _: None)  # type: ignore[arg-type]
    registry._silos = {"hospital-a": silo(), "hospital-b": {"metadata": {}}}
    registry._update(NOW)
    assert set(registry.silos) == {"hospital-a"}


def test_nothing_is_written_while_nothing_changes() -> None:
    first = status(silo(), lease(), NOW)
    for second in range(0, 300, 10):
        assert status(silo(first), lease(NOW + second), NOW + second + 5) == first
    later = status(silo(first), lease(NOW + 300), NOW + 300)
    assert later["lastHeartbeatTime"] == timestamp(NOW + 300)
    assert later["conditions"] == first["conditions"]


def test_a_silent_agent_is_reported_once() -> None:
    alive = status(silo(), lease(), NOW)
    silent = status(silo(alive), lease(NOW + 20), NOW + 61)
    assert ready(silent) == ("Unknown", "AgentSilent")
    assert silent["lastHeartbeatTime"] == timestamp(NOW + 20)
    assert status(silo(silent), lease(NOW + 20), NOW + 9999) == silent
    back = status(silo(silent), lease(NOW + 100), NOW + 100)
    assert ready(back) == ("True", "AgentAlive")
    assert back["lastHeartbeatTime"] == timestamp(NOW + 100)


def test_the_registry_reports_only_changes_that_matter_to_jobs() -> None:
    woken: list[set[str]] = []
    registry = SiloRegistry(None, woken.append)  # type: ignore[arg-type]
    registry._silos = {"hospital-a": silo(), "hospital-b": {**silo(), "metadata": {"name": "hospital-b"}}}
    registry._update(NOW)
    registry._update(NOW)
    assert woken == [{"hospital-a", "hospital-b"}]
    registry._leases = {"umbel-silo-hospital-a": lease()}
    registry._update(NOW + 1)
    registry._leases = {"umbel-silo-hospital-a": lease(NOW + 10)}
    registry._update(NOW + 11)
    assert woken[1:] == [{"hospital-a"}]
    assert registry.silos["hospital-a"].alive is True
    registry._update(NOW + 51)
    assert woken[2:] == [{"hospital-a"}]
    assert registry.silos["hospital-a"].alive is False
    del registry._silos["hospital-b"]
    registry._update(NOW + 52)
    assert woken[3:] == [{"hospital-b"}]


# ---- silos that were invited


def invited(until: float, *conditions: dict[str, Any]) -> dict[str, Any]:
    item = silo({"conditions": list(conditions)} if conditions else None)
    item["metadata"]["annotations"] = {names.INVITED_UNTIL: timestamp(until)}
    return item


JOINED = {"type": "Joined", "status": "True", "reason": "AgentRegistered", "message": ""}


@pytest.mark.parametrize(
    ("item", "heartbeat", "expected"),
    [
        (invited(NOW + 60), None, ("Unknown", "Invited")),
        (invited(NOW - 60), None, ("Unknown", "InvitationExpired")),
        (invited(NOW - 60, JOINED), None, ("Unknown", "NeverSeen")),
        (invited(NOW + 60), lease(), ("True", "AgentAlive")),
        (invited(NOW - 60), lease(), ("True", "AgentAlive")),
    ],
)
def test_an_invitation_is_shown_until_it_is_used(
    item: dict[str, Any], heartbeat: dict[str, Any] | None, expected: tuple[str, str]
) -> None:
    assert ready(status(item, heartbeat, NOW)) == expected


def test_conditions_of_the_join_service_cause_no_write() -> None:
    settled = status(invited(NOW + 60), lease(), NOW)
    item = invited(NOW + 60)
    item["status"] = {**settled, "conditions": [JOINED, *settled["conditions"]]}
    assert plan_status(item, lease(), NOW + 1) is None
