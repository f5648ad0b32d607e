"""Downloads over a line that breaks: received bytes are not sent again, but an older server may send everything."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import numpy as np
import pytest

from umbel.wire import frames, pki
from umbel.wire import umbel_pb2 as pb
from umbel.wire.download import Download
from umbel.wire.grpc import connection as grpc_connection
from umbel.wire.grpc.transport import GrpcTransport
from umbel.wire.transport import Broadcast, Connection, Limits, Service, TransportError

from .deployment import SERVER_NAME
from .lines import Shape, Shaped

FRAME = 64 * 1024
MODEL = np.random.default_rng(0).integers(0, 256, 16 * FRAME + 1, dtype=np.uint8)
SENT = frames.broadcast(3, MODEL, FRAME)

Dial = Callable[[], Awaitable[Connection]]


@asynccontextmanager
async def behind(folder: Path, shape: Shape, sent: Broadcast = SENT) -> AsyncIterator[tuple[Shaped, Dial, Mock]]:
    """Yields a shaped line, a function that dials through it, and the mock service at its other end."""
    authority = pki.Authority.create(folder / "ca")
    certified = authority.issue(folder / "server", pki.server_id("umbel.local", "default", "tiny"), [SERVER_NAME])
    own = authority.issue(folder / "silo", pki.silo_id("umbel.local", "silo-1"))
    service = Mock(spec=Service)

    async def get_model(silo: str, request: pb.GetModelRequest) -> Broadcast:
        return sent

    service.get_model = get_model
    service.get_held = AsyncMock(return_value=0)
    limits = Limits(members=1, trust_domain="umbel.local", round_timeout_seconds=60)
    listener = await GrpcTransport().listen("grpcs://127.0.0.1:0", service, certified, limits)
    line = Shaped(listener.address.removeprefix("grpcs://"), shape)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(listener.stop, 0)
        address = await stack.enter_async_context(line.listening())

        async def dial() -> Connection:
            connection = await GrpcTransport().connect(f"grpcs://{address}", own, SERVER_NAME)
            stack.push_async_callback(connection.close)
            return connection

        yield line, dial, service


async def test_a_download_that_broke_off_continues(tmp_path: Path) -> None:
    """Each try dials anew. Right after a break, gRPC may still give a call to the broken connection."""
    request, into, offsets = pb.GetModelRequest(model_version=3), np.zeros_like(MODEL), [0]
    async with behind(tmp_path, Shape(mbit=20, cuts=(len(MODEL) // 2, len(MODEL) // 4))) as (line, dial, _):
        while line.broken < 2:
            with pytest.raises(TransportError):
                await (await dial()).get_model(request, into)
            offsets.append(request.offset)
        assert await (await dial()).get_model(request, into) == SENT.digest
    assert 0 == offsets[0] < offsets[1] <= offsets[2] < len(MODEL)
    assert np.array_equal(into, MODEL)


async def test_a_model_arrives_over_a_link_that_never_lasts_for_one_of_its_frames(tmp_path: Path) -> None:
    model = MODEL[:960_000]
    sent, request, into = frames.broadcast(3, model), pb.GetModelRequest(model_version=3), np.zeros_like(model)
    assert len(sent.frames) == 1
    async with behind(tmp_path, Shape(mbit=20, cuts=(400_000, 400_000)), sent) as (line, dial, _):
        while line.broken < 2:
            with pytest.raises(TransportError):
                await (await dial()).get_model(request, into)
        assert request.offset > 0
        assert await (await dial()).get_model(request, into) == sent.digest
    assert np.array_equal(into, model)


@pytest.mark.parametrize(("delivered", "frame"), [(0, 65_536), (6_000_000, 500_000), (10**9, 2 * 1024 * 1024)])
def test_frames_are_short_only_after_a_connection_that_broke_early(delivered: int, frame: int) -> None:
    assert frames.after_break(2 * 10**9, delivered) == frame


@pytest.mark.parametrize(("asked", "begins", "most"), [(0, 0, 960_000), (80_000, 7, 80_000), (1, 7, 65_536)])
def test_a_client_gets_the_shorter_frames_that_it_asks_for(asked: int, begins: int, most: int) -> None:
    model = MODEL[:960_000]
    offset, following = frames.frames_for(frames.broadcast(3, model), pb.GetModelRequest(offset=7, frame_bytes=asked))
    data = [frames.payload(frame) or b"" for frame in following]
    assert (offset, max(map(len, data))) == (begins, most)
    assert b"".join(data) == model[begins:].tobytes()


async def test_a_client_calls_the_server_regularly_during_a_download(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the server would send a PING, whose answer comes too late on a slow line."""
    monkeypatch.setattr(grpc_connection, "CALL_SECONDS", 0.05)
    async with behind(tmp_path, Shape(mbit=20)) as (_, dial, service):
        await (await dial()).get_model(pb.GetModelRequest(job_uid="uid", model_version=3), np.zeros_like(MODEL))
    service.get_held.assert_awaited_with("silo-1", pb.UpdateHeader(job_uid="uid"))


@pytest.mark.parametrize("begins", [0, FRAME, 2 * FRAME])
def test_the_header_says_where_the_data_begin(begins: int) -> None:
    """An older server sends everything again."""
    into = np.zeros_like(MODEL)
    into[: 2 * FRAME] = MODEL[: 2 * FRAME]
    download = Download(into, held=2 * FRAME)
    header = pb.ModelHeader(length=len(MODEL), offset=begins)
    download.add(pb.ModelFrame(header=header).SerializeToString())
    for frame in frames.frames_after(SENT, begins)[1]:
        download.add(frame)
    download.add(pb.ModelFrame(commit=pb.Commit(digest=SENT.digest)).SerializeToString())
    assert download.verified_digest() == SENT.digest


def test_data_that_begin_after_the_received_bytes_are_refused() -> None:
    header = pb.ModelHeader(length=len(MODEL), offset=FRAME)
    with pytest.raises(frames.FrameError, match="beyond the bytes"):
        Download(np.zeros_like(MODEL), held=FRAME - 1).add(pb.ModelFrame(header=header).SerializeToString())


@pytest.mark.parametrize(
    ("held", "begins"), [(0, 0), (FRAME - 1, 0), (FRAME, FRAME), (len(MODEL) - 1, 16 * FRAME), (len(MODEL), len(MODEL))]
)
def test_frames_are_sent_whole(held: int, begins: int) -> None:
    offset, following = frames.frames_after(SENT, held)
    assert offset == begins
    assert b"".join(frames.payload(frame) or b"" for frame in following) == MODEL[begins:].tobytes()
