"""The bytes of an interrupted upload are kept only so that its silo can continue it."""

import asyncio

import numpy as np
import pytest

from umbel.server.handlers.update_receiver import to_the_end
from umbel.server.uploads.incoming import IncomingUpdate, NothingHeld, Token, Upload, Uploads
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

LAYOUT = Layout.build([("w", "float32", (40 * 2**18,), False)])  # 40 MB: room for two
FIRST: Token = (1, 1, 1)


class Room:
    """Uploads of one round, and a clock that is set by hand."""

    def __init__(self) -> None:
        self.now = 0.0
        self.uploads = Uploads(LAYOUT, 10, clock=lambda: self.now)
        self.uploads.seconds_left = lambda: 600 - self.now
        self.parts: list[IncomingUpdate] = []

    async def send(self, silo: str, nbytes: int, offset: int = 0) -> pb.Ack:
        """A transfer that breaks off after ``nbytes``."""
        upload = Upload(silo, FIRST, LAYOUT.nbytes, offset)

        async def take() -> pb.Ack:
            async with self.uploads.buffer_for(upload) as part:
                self.parts.append(part)
                part.add(b"\x01" * nbytes, self.now)
            return pb.Ack(code=pb.TRY_AGAIN)

        return await self.uploads.admit(upload, asyncio.create_task(take()))


async def test_received_bytes_are_kept_for_the_same_attempt() -> None:
    room = Room()
    await room.send("a", 100)
    assert await room.uploads.held("a", FIRST) == 100
    assert await room.uploads.held("a", (1, 1, 2)) == 0
    assert await room.uploads.held("b", FIRST) == 0
    await room.send("a", 50, offset=100)
    assert await room.uploads.held("a", FIRST) == 150
    with pytest.raises(NothingHeld):
        await room.send("a", 50, offset=100)


async def test_nothing_stays_when_the_round_closes() -> None:
    room = Room()
    await room.send("a", 100)
    room.uploads.close_round()
    assert await room.uploads.held("a", FIRST) == 0
    assert room.uploads.bytes_held == 0
    assert not np.any(room.parts[0].buffer)


@pytest.mark.parametrize("forgets", [False, True])
async def test_how_long_the_upload_of_a_device_took_is_not_kept(forgets: bool) -> None:
    uploads = Uploads(LAYOUT, 10, forgets=forgets)
    async with uploads.buffer_for(Upload("phones/1", FIRST, LAYOUT.nbytes)) as part:
        part.closed = True
        uploads.completed("phones/1", part)
    uploads.close_round()
    assert ("phones/1" in repr(vars(uploads))) != forgets


async def test_an_interrupted_upload_is_evicted_if_its_silo_does_not_come_back() -> None:
    room = Room()
    await room.send("a", 100)
    await room.send("b", 100)
    waiting = asyncio.create_task(room.send("c", 1))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    room.now = 1
    room.uploads.end_slow_upload()
    assert await room.uploads.held("a", FIRST) == 100, "its connection may be back in a moment"
    room.now = 60
    room.uploads.end_slow_upload()
    assert (await waiting).code == pb.TRY_AGAIN
    assert await room.uploads.held("c", FIRST) == 1


async def test_work_on_a_buffer_ends_before_the_buffer_is_free() -> None:
    work: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    waiting = asyncio.create_task(to_the_end(work))
    for _ in range(2):
        await asyncio.sleep(0)
        waiting.cancel()
    await asyncio.sleep(0)
    assert not waiting.done()
    work.set_result(None)
    with pytest.raises(asyncio.CancelledError):
        await waiting


@pytest.mark.parametrize(("whole", "awaited"), [(True, ["a"]), (True, []), (False, ["a"])])
async def test_a_whole_update_waits_for_the_next_round_without_its_client(whole: bool, awaited: list[str]) -> None:
    uploads, upload = Room().uploads, Upload("a", FIRST, LAYOUT.nbytes)
    arrived, opened = asyncio.Event(), asyncio.Event()

    async def take() -> pb.Ack:
        async with uploads.buffer_for(upload) as update:
            if whole:
                uploads.completed("a", update)
            arrived.set()
            await opened.wait()
        return pb.Ack(code=pb.ACCEPTED)

    taking = asyncio.create_task(take())
    request = asyncio.create_task(uploads.admit(upload, taking))
    await arrived.wait()
    request.cancel()
    await asyncio.wait([request])
    uploads.close_round(awaited)
    opened.set()
    await asyncio.wait([taking])
    assert taking.cancelled() == (not whole or not awaited)
