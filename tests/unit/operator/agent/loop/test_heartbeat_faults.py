"""What the agent logs when its heartbeat fails."""

from pathlib import Path

import pytest
from unit.operator.agent.at_work import Hub, Silo, at_work, until
from unit.operator.agent.silo import World

from umbel_operator.kube import ApiError


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        (ApiError(422, "Invalid", "team is not allowed"), "the hub rejected the heartbeat: team is not allowed"),
        (ApiError(0, "ClientConnectorError", "connection refused"), "the hub is not reachable"),
    ],
)
async def test_a_refusal_is_told_from_an_outage(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, fault: ApiError, message: str
) -> None:
    hub = Hub()
    hub.fault = fault
    async with at_work(hub, Silo(World(tmp_path)), tmp_path):
        await until(lambda: message in caplog.messages)
