"""Devices that join too fast are told when to come back. The clock is the test's own."""

import contextlib
import heapq
from collections.abc import AsyncIterator
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest

from umbel.client.protocol.messages import hello
from umbel.manifest.fields.config import Settings
from umbel.server.handlers.federation_service import FederationService
from umbel.server.members.join_limit import BURST, LONGEST, RATE, SHORTEST, JoinLimit
from umbel.server.members.sessions import Sessions
from umbel.server.telemetry.traffic import Traffic
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

from .things import job

LAYOUT = Layout.of({"w": np.zeros(1, np.float32)})


@pytest.mark.parametrize("spread", [0, 5, 20])
def test_ten_thousand_devices_join_well_within_a_minute_and_dial_about_twice(spread: int) -> None:
    now, joined, dialled = 0.0, 0, 0
    limit = JoinLimit(lambda: now)
    arrivals = [spread * number / 10_000 for number in range(10_000)]
    while arrivals:
        now, dialled = heapq.heappop(arrivals), dialled + 1
        if limit.admit():
            joined += 1
            assert joined <= BURST + RATE * now + 1
        else:
            heapq.heappush(arrivals, now + limit.send_away())
    assert now < 40
    assert dialled < 20_000


def test_neither_a_flood_nor_a_quiet_time_counts_for_long() -> None:
    now = 0.0
    limit = JoinLimit(lambda: now)
    assert all(SHORTEST <= limit.send_away() <= LONGEST for _ in range(100_000))
    now += LONGEST
    assert sum(limit.admit() for _ in range(2 * BURST)) == BURST
    assert limit.send_away() == SHORTEST


async def test_a_device_above_the_limit_has_to_come_back_unless_its_update_is_awaited() -> None:
    now = 0.0
    limit, traffic = JoinLimit(lambda: now), Traffic()
    engine = SimpleNamespace(
        epoch=1,
        members_known=True,
        is_member=lambda name: name.startswith("phones/"),
        check_upload=lambda name, *_: None if name == "phones/invited" else ("ROUND_CLOSED", ""),
    )
    service = FederationService(
        job=job(),
        uid="uid",
        settings=Settings({}),
        driver=Mock(
            engine=engine,
            preflights=Mock(due=lambda: False),
            strategy=SimpleNamespace(scalars=frozenset()),
            coordinator=Mock(weights_feature=None),
        ),
        sessions=Sessions(),
        uploads=Mock(),
        traffic=traffic,
        executor=Mock(),
        layouts=(LAYOUT, LAYOUT),
        join_limit=limit,
    )

    async def inbound() -> AsyncIterator[pb.ClientMessage]:
        yield hello()

    async def answer(name: str) -> pb.ServerMessage:
        async with contextlib.aclosing(service.session(name, inbound())) as session:
            return await anext(session)

    assert all(limit.admit() for _ in range(BURST - 1))
    assert (await answer("tablets/a")).refused.reason == pb.NOT_A_MEMBER
    assert (await answer("phones/a")).HasField("welcome"), "a stranger takes nobody's place"
    refused = (await answer("phones/b")).refused
    assert (refused.reason, refused.permanent, refused.seconds) == (pb.COME_BACK, False, SHORTEST)
    assert (await answer("phones/invited")).HasField("welcome")
    now += refused.seconds
    assert (await answer("phones/b")).HasField("welcome")
    assert traffic.joins == {"refused": 2}
