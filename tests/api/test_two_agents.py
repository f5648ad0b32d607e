"""A silo has one agent. A second one takes over, and the first one says so and waits. With a real API server."""

import json
import shutil
from pathlib import Path

import pytest

from .joining import Agent, Hub, running
from .operator_process import until

pytestmark = pytest.mark.api


def holder(hub: Hub, silo: str) -> str:
    """Returns who holds the silo's Lease, "" if it does not exist."""
    namespace = f"umbel-silo-{silo}"
    found = hub.api.kubectl("get", "lease", "umbel-agent", "-n", namespace, "--ignore-not-found", "-o", "json")
    return str(json.loads(found)["spec"]["holderIdentity"]) if found else ""


def test_the_agent_that_was_started_last_works_and_the_other_waits(
    hub: Hub, silo: str, agent: Agent, tmp_path: Path
) -> None:
    agent.join(hub.invite(silo))
    (tmp_path / "other").mkdir()
    second = Agent(silo, tmp_path / "other")
    second.state.mkdir()
    with running(agent):
        until(lambda: holder(hub, silo), "the first agent is alive", told=agent.log)
        first = holder(hub, silo)
        hub.api.kubectl("delete", "lease", "umbel-agent", "-n", f"umbel-silo-{silo}")
        until(lambda: holder(hub, silo) == first, "its Lease is back", told=agent.log)
        shutil.copy(agent.state / "membership.json", second.state)
        with running(second):
            until(lambda: holder(hub, silo) not in ("", first), "the second agent is alive", told=second.log)
            until(lambda: "another agent of this silo has taken over" in agent.log(), "the first one gives way")
            assert not agent.ended()
            assert "has taken over" not in second.log()
