"""Int8 updates in a zstd frame, at the server."""

import tracemalloc
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import xxhash
import zstandard

from umbel.server.handlers.update_receiver import UpdateReceiver
from umbel.server.telemetry.traffic import Traffic
from umbel.server.uploads.incoming import Upload, Uploads
from umbel.tensors import codecs
from umbel.wire import umbel_pb2 as pb
from umbel.wire import zstd
from umbel.wire.frames import FrameError

from .compressed_frames import FRAME, INT8, LAYOUT, MALFORMED, zeros
from .things import AcceptingDriver


class Server(AcceptingDriver):
    """A receiver with one buffer. This is also its driver, which accepts each update and keeps a copy."""

    def __init__(self, executor: ThreadPoolExecutor) -> None:
        self.traffic, self.uploads = Traffic(), Uploads(LAYOUT, 1)
        super().__init__(LAYOUT)
        self._executor = executor
        self.receive_with("Int8")

    def receive_with(self, updates: str) -> None:
        """``updates``: the job's ``spec.compression.updates``."""
        codec = codecs.named(updates)
        self.receiver = UpdateReceiver(codec, self, self.uploads, self.traffic, self._executor, lambda: 0.0)

    async def put(self, data: bytes, start: int = 0, stop: int | None = None, codec: str = zstd.CODEC) -> pb.Ack:
        async def frames() -> AsyncIterator[bytes | pb.Commit]:
            yield data[start:stop]
            if stop is None:
                yield pb.Commit(digest=xxhash.xxh3_128(data).digest())

        header = pb.UpdateHeader(length=len(data), codec=codec, offset=start)
        return await self.receiver.put_update("silo", header, frames())

    async def buffer(self) -> codecs.Flat:
        async with self.uploads.buffer_for(Upload("other", (0, 0, 0), 1)) as update:
            return update.buffer


@pytest.fixture
def server() -> Iterator[Server]:
    with ThreadPoolExecutor(1) as executor:
        yield Server(executor)


async def test_an_upload_that_broke_off_goes_on_and_gives_the_values_of_int8(server: Server) -> None:
    assert (await server.put(FRAME, stop=777)).code == pb.TRY_AGAIN
    assert await server.receiver.held("silo", pb.UpdateHeader()) == 777
    assert (await server.put(FRAME, start=777)).code == pb.ACCEPTED
    assert (server.traffic.up, server.traffic.saved) == (len(INT8), LAYOUT.nbytes - len(INT8)), "tells of no value"
    server.traffic.count_compression()
    assert (server.traffic.up, server.traffic.saved) == (len(FRAME), LAYOUT.nbytes - len(FRAME))
    assert (await server.put(INT8, codec="int8")).code == pb.ACCEPTED
    assert server.updates[0] == server.updates[1]


@pytest.mark.parametrize("fault", MALFORMED)
async def test_a_wrong_frame_is_refused_within_its_buffer_and_overwritten(server: Server, fault: str) -> None:
    buffer = await server.buffer()
    tracemalloc.start()
    try:
        ack = await server.put(MALFORMED[fault])
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert (ack.code, ack.reason) == (pb.REJECTED, pb.MALFORMED)
    assert peak < 16 * 2**20
    assert (buffer.any(), server.updates, server.traffic.saved) == (False, [], 0)


@pytest.mark.parametrize(("stated", "window_log", "words"), [(2**30, 17, "length"), (len(INT8), 24, "window")])
def test_a_bomb_is_not_inflated(monkeypatch: pytest.MonkeyPatch, stated: int, window_log: int, words: str) -> None:
    assert zstandard.decompress(zeros(2, 2**18, window_log)) == bytes(2**18), "such frames are valid"
    monkeypatch.delattr(zstandard, "ZstdDecompressor")
    bomb, buffer = zeros(8192, stated, window_log), LAYOUT.empty()
    buffer.data[-len(bomb) :] = bomb
    with pytest.raises(FrameError, match=words):
        zstd.decode(LAYOUT, buffer, len(bomb))


@pytest.mark.parametrize("length", [0, len(INT8), LAYOUT.nbytes + 1])
async def test_a_frame_has_to_be_shorter_than_its_content(server: Server, length: int) -> None:
    assert (await server.put(bytes(length))).reason == pb.WRONG_LENGTH
    assert server.traffic.up == 0


@pytest.mark.parametrize("updates", ["None", "BFloat16", "TopK"])
async def test_only_a_job_with_int8_takes_it(server: Server, updates: str) -> None:
    server.receive_with(updates)
    assert (await server.put(FRAME)).reason == pb.MALFORMED


async def test_its_values_are_checked(server: Server) -> None:
    assert (await server.put(zstandard.compress(np.float32("nan").tobytes() + INT8[4:]))).reason == pb.NOT_FINITE
