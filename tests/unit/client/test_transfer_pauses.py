"""The pauses between the tries of a transfer. The connection is a mock that always breaks."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from umbel.client.protocol.running_task import RunningTask
from umbel.client.work.task_transfers import TaskTransfers
from umbel.common.backoff import Backoff
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import TransportError


@pytest.mark.parametrize("upload", [False, True])
async def test_they_grow_only_while_no_bytes_arrive(upload: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    runner = TaskTransfers(Mock(), AsyncMock(), lambda: Backoff(1, 30, fixed=1), Mock(), Mock())
    running = RunningTask(pb.Task(), 0.0)
    transfer = runner._request
    if upload:
        transfer = running.reply = pb.UpdateHeader()
    arrived = [10, 20, 20, 20, 30]

    async def exchange(_: object) -> bool:
        if not arrived:
            return True
        transfer.offset = arrived.pop(0)
        raise TransportError("cut", retry=True)

    sleep = AsyncMock()
    monkeypatch.setattr(asyncio, "sleep", sleep)
    await runner._retry(running, exchange)
    assert [call.args[0] for call in sleep.await_args_list] == [1, 1, 2, 4, 1]
