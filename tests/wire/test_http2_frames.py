"""The HTTP/2 bridge frame by frame, over a transport in memory."""

import asyncio
import tracemalloc
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import numpy as np
import pytest
from aiohttp import web
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import DataReceived, ResponseReceived, StreamReset
from h2.settings import SettingCodes
from hyperframe.frame import Frame, GoAwayFrame

from umbel.wire import frames
from umbel.wire.http import http2, model

from .deployment import PATIENCE

MODEL = frames.broadcast(0, np.zeros(4 * 2**20, np.uint8))
FIRST_WINDOW = 65_535  # RFC 9113


async def answer(request: web.BaseRequest) -> web.StreamResponse:
    if request.path == "/never":
        await asyncio.Event().wait()
    if request.path == "/model":
        return await model.answer(request, MODEL)
    return web.Response(body=await request.read())


class Peer(asyncio.Transport):
    """The server's transport, and the client behind it. GOAWAY is kept from `h2`, which would read nothing after it."""

    def __init__(self, server: asyncio.Protocol) -> None:
        super().__init__()
        self.server, self.client = server, H2Connection()
        self.events: list[Any] = []
        self.closed = False
        self._changed = asyncio.Event()
        self.client.initiate_connection()

    def set_protocol(self, protocol: Any) -> None:
        self.server = protocol

    def write(self, data: Any) -> None:
        view = memoryview(data)
        while view:
            frame, length = Frame.parse_frame_header(view[:9])
            frame.parse_body(view[9 : 9 + length])
            self.events += (
                [frame] if isinstance(frame, GoAwayFrame) else self.client.receive_data(bytes(view[: 9 + length]))
            )
            view = view[9 + length :]
        self._changed.set()

    def close(self) -> None:
        self.closed = True
        self._changed.set()

    def ask(self, stream: int, method: str, path: str) -> None:
        head = {":method": method, ":path": path, ":scheme": "https", ":authority": "x"}
        self.client.send_headers(stream, list(head.items()), end_stream=method == "GET")

    def send(self) -> None:
        self.server.data_received(self.client.data_to_send())

    def seen(self, kind: type) -> list[Any]:
        return [event for event in self.events if isinstance(event, kind)]

    def body(self, stream: int) -> bytes:
        return b"".join(event.data for event in self.seen(DataReceived) if event.stream_id == stream)

    async def until(self, condition: Callable[[], object]) -> None:
        async with asyncio.timeout(PATIENCE):
            while not condition():
                self._changed.clear()
                await self._changed.wait()


@asynccontextmanager
async def connected(age: float = 600.0, idle: float = 600.0) -> AsyncIterator[Peer]:
    handlers = web.Server(answer, handler_cancellation=True, keepalive_timeout=idle)
    peer = Peer(http2.AnyVersion(handlers, age, idle))
    peer.server.connection_made(peer)
    try:
        yield peer
    finally:
        peer.server.connection_lost(None)


async def test_a_cancelled_request_leaves_the_others_alone() -> None:
    """Its end comes together with the data of another request, while most of its answer still waits."""
    async with connected() as peer:
        peer.ask(1, "GET", "/model")
        peer.send()
        await peer.until(lambda: len(peer.body(1)) == FIRST_WINDOW)
        peer.ask(3, "POST", "/echo")
        peer.client.send_data(3, b"hello", end_stream=True)
        peer.client.reset_stream(1)
        peer.send()
        peer.client.increment_flow_control_window(FIRST_WINDOW)
        peer.send()
        await peer.until(lambda: peer.body(3) == b"hello")


async def test_an_old_connection_says_goaway_and_finishes_what_it_has_begun() -> None:
    async with connected(age=0.0) as peer:
        peer.ask(1, "POST", "/echo")
        peer.ask(3, "GET", "/model")
        peer.send()
        assert [(it.last_stream_id, it.error_code) for it in peer.seen(GoAwayFrame)] == [(1, 0)]
        assert [(it.stream_id, it.error_code) for it in peer.seen(StreamReset)] == [(3, ErrorCodes.REFUSED_STREAM)]
        peer.client.send_data(1, b"hello", end_stream=True)
        peer.send()
        await peer.until(lambda: peer.body(1) == b"hello")


@pytest.mark.parametrize("said", [b"", b"GET /v1", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"])
async def test_an_idle_connection_is_closed_and_one_with_a_request_is_not(said: bytes) -> None:
    async with connected(idle=0.01) as busy, connected(idle=0.1) as idle:
        busy.ask(1, "GET", "/never")
        busy.send()
        idle.server.data_received(said)
        await idle.until(lambda: idle.closed)
        assert not busy.closed
        busy.client.reset_stream(1)
        busy.send()
        await busy.until(lambda: busy.closed)
        assert busy.seen(GoAwayFrame)


async def test_cancelled_uploads_give_their_window_back() -> None:
    async with connected() as peer:
        peer.send()
        for stream in range(1, 6 * http2.MAX_STREAMS, 2):
            peer.ask(stream, "POST", "/never")
            while room := min(16384, peer.client.local_flow_control_window(stream)):
                peer.client.send_data(stream, bytes(room))
                peer.send()
            peer.client.reset_stream(stream)
            peer.send()
            assert peer.client.outbound_flow_control_window >= http2.WINDOW_BYTES
            await asyncio.sleep(0)


async def test_a_negative_window_only_pauses_a_download() -> None:
    async with connected() as peer:
        peer.client.increment_flow_control_window(2**30)
        peer.ask(1, "GET", "/model")
        peer.send()
        await peer.until(lambda: len(peer.body(1)) == FIRST_WINDOW)
        peer.client.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 100})
        peer.send()
        peer.client.increment_flow_control_window(2**30, 1)
        peer.send()
        await peer.until(lambda: len(peer.body(1)) == MODEL.length)
        assert not peer.closed


async def test_unread_downloads_hold_no_copies_of_the_model() -> None:
    """The client sends its requests before it has heard of the limit."""
    async with connected() as peer:
        for stream in range(1, 200, 2):
            peer.ask(stream, "GET", "/model")
        tracemalloc.start()
        try:
            peer.send()
            await peer.until(lambda: len(peer.seen(ResponseReceived)) >= 16)
            held, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert len(peer.seen(StreamReset)) == 84
        assert held < 2 * 2**20
