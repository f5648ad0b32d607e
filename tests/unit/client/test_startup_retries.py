"""The pauses of a client whose server is late. The server is in memory, and the pauses advance the loop's clock."""

import asyncio
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from umbel.client.connection import member as member_module
from umbel.client.connection.device_member import DeviceMember
from umbel.client.connection.member import Timing
from umbel.client.eligibility.gate import Gate
from umbel.common import backoff

from .fakes import BROKEN, Adding, FakeServer, user_code
from .gated_client import running


@pytest.fixture
def server() -> FakeServer:
    return FakeServer({"w": np.zeros(3, np.float32)})


@pytest.fixture
def pauses(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Records the pauses between sessions. Each random pause has its greatest length."""
    taken: list[float] = []

    async def sleep(seconds: float) -> None:
        taken.append(seconds)

    def get_loop() -> SimpleNamespace:
        return SimpleNamespace(time=lambda: sum(taken), create_future=asyncio.get_running_loop().create_future)

    replaced = vars(asyncio) | {"sleep": sleep, "get_running_loop": get_loop}
    monkeypatch.setattr(member_module, "asyncio", SimpleNamespace(**replaced))
    monkeypatch.setattr(backoff, "_random", SimpleNamespace(random=lambda: 1.0))
    return taken


async def test_a_silo_retries_every_second_for_three_minutes(server: FakeServer, tmp_path: Path, pauses: list) -> None:
    server.dial_faults = [BROKEN] * 183
    async with running(Adding(), server, tmp_path, Timing()):
        await server.joined()
    assert pauses == [0.5, *[1.0] * 180, 30.0, 30.0]


async def test_a_silo_that_has_reached_its_server_backs_off(server: FakeServer, tmp_path: Path, pauses: list) -> None:
    async with running(Adding(), server, tmp_path, Timing()):
        session = await server.joined()
        server.dial_faults = [BROKEN] * 4
        session.break_off()
        await server.joined()
    assert pauses == [0.5, 1.0, 2.0, 4.0, 8.0]


async def test_a_device_backs_off_from_its_start(server: FakeServer, tmp_path: Path, pauses: list) -> None:
    server.dial_faults = [BROKEN] * 5
    device = asyncio.create_task(DeviceMember(user_code(Adding(), tmp_path), server.connect, Gate(None)).run())
    try:
        await asyncio.wait_for(server.joined(), 60)
    finally:
        device.cancel()
        await asyncio.gather(device, return_exceptions=True)
    assert pauses == [0.5, 1.0, 2.0, 4.0, 8.0]
