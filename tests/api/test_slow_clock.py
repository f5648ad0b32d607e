"""An agent whose clock is four minutes slow is alive: the hub counts from when it saw the Lease change."""

import time

import pytest
from umbel_cluster.api import Api
from umbel_cluster.rest import UMBEL

from umbel_operator.agent.loop import heartbeat
from umbel_operator.api import names

from .operator_process import Operator, beat, install, until

pytestmark = pytest.mark.api
SILO = "slow"
SLOW_SECONDS = 240.0


def test_an_agent_with_a_slow_clock_is_alive(api: Api, operator: Operator) -> None:
    install(api, [SILO])
    operator.start()

    def alive() -> bool:
        """Sends one more heartbeat, then checks whether the silo counts as alive."""
        now = time.time() - SLOW_SECONDS
        lease = heartbeat.lease(names.silo_namespace(SILO), "agent", "0.11.0", "process", ["digits"], now)
        beat(api.client, lease)
        found = api.client.find(f"{UMBEL}/silos/{SILO}") or {}
        conditions = (found.get("status") or {}).get("conditions") or ()
        return any((entry["type"], entry["reason"]) == ("Ready", "AgentAlive") for entry in conditions)

    until(alive, "the silo is ready", told=operator.log)
