"""What `helm test` says about NetworkPolicies. A port on which nothing listens stands for one that a policy rejects."""

import socket
from typing import Any
from unittest.mock import AsyncMock

import pytest

from umbel_operator.agent.maintenance import check


async def said(*ports: socket.socket, ready: str = "True") -> str:
    pod: dict[str, Any] = {
        "metadata": {},
        "spec": {"containers": [{"ports": [{"containerPort": port.getsockname()[1]} for port in ports]}]},
        "status": {"podIP": "127.0.0.1", "conditions": [{"type": "Ready", "status": ready}]},
    }
    return await check.enforcement(AsyncMock(list=AsyncMock(return_value=[pod])), "umbel", "app=outlet")


async def test_policies_are_enforced_if_a_port_of_a_ready_pod_is_not_reached(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(check, "PROBES", 1)
    with socket.create_server(("127.0.0.1", 0)) as reached, socket.socket() as rejected:
        rejected.bind(("127.0.0.1", 0))
        assert (await said(reached)).startswith("NOT enforced")
        assert await said(reached, rejected) == "enforced"
        assert (await said(rejected, ready="False")).startswith("not tested")
