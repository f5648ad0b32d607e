"""A silo names its model's columns only to a server that asks."""

from __future__ import annotations

import asyncio

import numpy as np
import pytest
from unit.client.fakes import Adding, FakeServer, member

from umbel.sdk.data_names import COLUMNS


class Naming(Adding):
    def fit(self, parameters, ctx):
        ctx._progress.columns = ("age", "pressure")
        return super().fit(parameters, ctx)


@pytest.mark.parametrize("asks", [True, False])
async def test_an_update_has_the_names_only_if_the_server_asks(tmp_path, asks):
    server = FakeServer({"w": np.zeros(3, np.float32)})
    running = asyncio.create_task(member(Naming(), server, tmp_path).run())
    try:
        session, message = await server.sessions.get(), server.welcome()
        message.welcome.features.extend([COLUMNS] * asks)
        session.say(message)
        session.say(server.task(1))
        header, _ = await server.updates.get()
    finally:
        running.cancel()
        await asyncio.wait([running])
    assert list(header.columns) == (["age", "pressure"] if asks else [])
