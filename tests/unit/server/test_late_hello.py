"""A client whose first message is slow may try again: nothing is wrong with it."""

import asyncio
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from umbel.manifest.fields.config import Settings
from umbel.server.handlers import member_session
from umbel.server.handlers.training_session import TrainingSession
from umbel.server.members.sessions import Sessions
from umbel.server.telemetry.traffic import Traffic
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

from .things import SILOS, job

LAYOUT = Layout.of({"w": np.zeros(1, np.float32)})


async def test_a_hello_that_is_late_is_no_reason_to_stay_away(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_session, "HELLO_SECONDS", 0.01)
    driver: Any = SimpleNamespace(engine=SimpleNamespace(members_known=True, is_member=lambda _: True))
    session = TrainingSession(
        SILOS[0],
        job=job(),
        uid="uid",
        settings=Settings({}),
        driver=driver,
        sessions=Sessions(),
        traffic=Traffic(),
        layouts=(LAYOUT, LAYOUT),
    )

    async def inbound() -> AsyncIterator[pb.ClientMessage]:
        await asyncio.sleep(1)  # the line loses packets, or the device slept
        yield pb.ClientMessage(hello=pb.Hello(protocol_versions=[1]))

    said = [message async for message in session.run(inbound())]
    assert not any(message.refused.permanent for message in said), said
