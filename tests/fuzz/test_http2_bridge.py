"""The frames that the HTTP/2 bridge gets, over a transport in memory whose peer never reads."""

import asyncio
from collections.abc import Iterable

import hpack
import pytest
from aiohttp import web
from fuzz.harness import EDITS, damage, harness
from hypothesis import example, given
from hypothesis import strategies as st

from umbel.wire.http import http2

DATA, HEADERS, RESET, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, END_HEADERS = 1, 4
HIGH_WATER = 64 * 1024  # asyncio's


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


def request(stream: int, method: str = "GET", path: str = "/", headers=(), ends: bool = True) -> bytes:
    head = [(":method", method), (":path", path), (":scheme", "https"), (":authority", "x"), *headers]
    return frame(HEADERS, END_HEADERS | (END_STREAM * ends), stream, hpack.Encoder().encode(head))


PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, b"")
STREAMS = st.sampled_from([1, 3, 5])
NUMBERS = st.sampled_from([0, 1, 2**14, 2**20, 2**31 - 1]).map(lambda number: number.to_bytes(4))
HEADER = st.tuples(
    st.sampled_from(["content-length", "expect", "content-encoding", "host", "te", "a b"]),
    st.sampled_from(["0", "3", "-1", "100-continue", "gzip", "trailers", "é\r\n"]),
)
METHODS = st.sampled_from(["GET", "POST", "HEAD", "CONNECT", "GET /", ""])
PATHS = st.sampled_from(["/", "/large", "/never", "*", "//[", "/\t"])
FRAMES = st.one_of(
    st.builds(request, STREAMS, METHODS, PATHS, st.lists(HEADER, max_size=2), st.booleans()),
    st.builds(frame, st.just(DATA), st.integers(0, 1), STREAMS, st.sampled_from([b"", b"abc"])),
    st.builds(frame, st.sampled_from([RESET, WINDOW_UPDATE]), st.just(0), STREAMS | st.just(0), NUMBERS),
    st.builds(lambda name, value: frame(SETTINGS, 0, 0, name.to_bytes(2) + value), st.integers(1, 8), NUMBERS),
    st.builds(frame, st.integers(0, 10), st.integers(0, 255), st.integers(0, 3), st.binary(max_size=9)),
    st.sampled_from([frame(PING, 0, 0, bytes(8)), frame(GOAWAY, 0, 0, bytes(8))]),
)


class UnreadTransport(asyncio.Transport):
    """Counts what the server writes, and pauses it as asyncio does."""

    def __init__(self, protocol: asyncio.Protocol) -> None:
        super().__init__()
        self.protocol = protocol
        self.buffered = 0
        self.closed = False

    def write(self, data: bytes) -> None:
        if self.buffered <= HIGH_WATER < self.buffered + len(data):
            self.protocol.pause_writing()
        self.buffered += len(data)

    def close(self) -> None:
        self.closed = True


async def answer(asked: web.BaseRequest) -> web.Response:
    if asked.path == "/never":
        await asyncio.Event().wait()
    return web.Response(body=bytes(2**21) if asked.path == "/large" else await asked.read())


async def feed(packets: Iterable[bytes]) -> UnreadTransport:
    errors = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    bridge = http2.Http2(web.Server(answer, handler_cancellation=True), 600, 600)
    transport = UnreadTransport(bridge)
    bridge.connection_made(transport)
    for packet in (PREFACE, *packets):
        bridge.data_received(packet)
        for _ in range(4):  # turns of the loop for the handlers
            await asyncio.sleep(0)
    bridge.connection_lost(None)
    assert not errors
    assert transport.buffered < 400 * 1024
    return transport


@harness
@given(st.lists(st.lists(FRAMES, min_size=1, max_size=3).map(b"".join), min_size=1, max_size=5), EDITS)
@example([request(1, path="/large"), frame(GOAWAY, 0, 0, bytes(8)) + request(3)], [])
def test_frames(packets, edits) -> None:
    asyncio.run(feed([*packets[:-1], damage(packets[-1], edits)]))


@pytest.mark.parametrize("acknowledged", [frame(PING, 0, 0, bytes(8)), frame(SETTINGS, 0, 0, b"")], ids=["ping", "set"])
async def test_a_peer_that_sends_without_reading_is_disconnected(acknowledged: bytes) -> None:
    assert (await feed([acknowledged * 1000] * 60)).closed
