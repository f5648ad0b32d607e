"""HTTP/2 for the server: each stream becomes a request of HTTP/1.1, which aiohttp answers.

A caller that speaks both versions gets HTTP/1.1, which costs less. So this is for gateways and libraries that speak
HTTP/2 only. `h2` does the frames. This module passes requests and answers on, and obeys the flow control.
"""

import asyncio
import contextlib
import time
from collections import deque
from collections.abc import Callable
from typing import Any

from aiohttp import web
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import (
    ConnectionTerminated,
    DataReceived,
    Event,
    RequestReceived,
    StreamEnded,
    StreamReset,
)
from h2.exceptions import ProtocolError, StreamClosedError
from h2.settings import SettingCodes
from hyperframe.frame import GoAwayFrame

MAX_STREAMS = 16  # concurrent streams per connection
WINDOW_BYTES = 1024 * 1024  # how much a client may send ahead on each stream
# Watermarks for an answer that waits for the client.
HIGH_BYTES = 128 * 1024
LOW_BYTES = 64 * 1024
MAX_UNREAD_BYTES = 256 * 1024  # of headers and acknowledgements, for a client that has stopped reading
BEGINS = b"PRI"  # the first bytes of every connection over HTTP/2, and of no request of HTTP/1.1
ILLEGAL = frozenset("\r\n\0")
OF_THE_CONNECTION = frozenset({"connection", "keep-alive", "transfer-encoding"})  # headers that HTTP/2 does not have

MakeHandler = Callable[[], web.RequestHandler]


class AnyVersion(asyncio.Protocol):
    """A protocol that hands a new connection to HTTP/1.1 or to HTTP/2, which is recognized by its first bytes. The
    times are those of `Http2`."""

    def __init__(self, make_handler: MakeHandler, most_seconds: float, idle_seconds: float) -> None:
        self._make_handler = make_handler
        self._most_seconds = most_seconds
        self._idle_seconds = idle_seconds
        self._first = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._idle = asyncio.get_running_loop().call_later(self._idle_seconds, transport.close)

    def connection_lost(self, error: Exception | None) -> None:
        self._idle.cancel()

    def data_received(self, data: bytes) -> None:
        self._first += data
        if len(self._first) < len(BEGINS):
            return
        self._idle.cancel()
        is_http2 = self._first.startswith(BEGINS)
        protocol = (
            Http2(self._make_handler, self._most_seconds, self._idle_seconds) if is_http2 else self._make_handler()
        )
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        protocol.data_received(self._first)


class Http2(asyncio.Protocol):
    """One HTTP/2 connection at the server.

    Args:
        most_seconds: After this time, the client is told to use another connection for new requests.
        idle_seconds: The connection is closed after this long without a request being handled or a response making
            progress.
    """

    def __init__(self, make_handler: MakeHandler, most_seconds: float, idle_seconds: float) -> None:
        self._make_handler = make_handler
        self._most_seconds = most_seconds
        self._idle_seconds = idle_seconds
        self._last_stream: int | None = None  # as told in GOAWAY
        self._closed = False
        self._frames = H2Connection(H2Configuration(client_side=False, header_encoding="latin-1"))
        self._streams: dict[int, Stream] = {}
        self._paused = False
        self._written_while_paused = 0

    # ---- called by asyncio

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self._since = time.monotonic()
        self._active = self._since
        self._idle = asyncio.get_running_loop().call_later(self._idle_seconds, self._close_if_idle)
        self._frames.initiate_connection()
        self._frames.update_settings(
            {SettingCodes.MAX_CONCURRENT_STREAMS: MAX_STREAMS, SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES}
        )
        self._frames.increment_flow_control_window(MAX_STREAMS * WINDOW_BYTES)
        self.flush()

    def data_received(self, data: bytes) -> None:
        # Flow control holds back only the bodies of answers. Each PING, SETTINGS or request adds a frame regardless.
        # To stop reading instead would starve the uploads of a client whose download is merely slow.
        if self._closed or self._written_while_paused > MAX_UNREAD_BYTES:
            self._close()
            return
        try:
            for event in self._frames.receive_data(data):
                self._handle(event)
        except ProtocolError:
            self._close()
        else:
            self.flush()

    def _close(self) -> None:
        """End all requests, tell the client why if there is a reason, and close the connection."""
        if not self._closed:
            self.connection_lost(None)
            self.flush()
            self.transport.close()

    def _close_if_idle(self) -> None:
        if not all(stream.is_closing() for stream in self._streams.values()):
            self._active = time.monotonic()
        left = self._active + self._idle_seconds - time.monotonic()
        if left > 0:
            self._idle = asyncio.get_running_loop().call_later(left, self._close_if_idle)
        else:
            self._go_away(self._frames.highest_inbound_stream_id)
            self._close()

    def _go_away(self, last_stream: int) -> None:
        """Sends GOAWAY, once. `h2` must not know of it, since it would send nothing more on the open streams.

        The client closes the connection, or else `_close_if_idle`. To close it with the last answer could reset it
        while that answer is on its way.
        """
        if self._last_stream is None:
            self._last_stream = last_stream
            self.transport.write(self._frames.data_to_send() + GoAwayFrame(last_stream_id=last_stream).serialize())

    def connection_lost(self, error: Exception | None) -> None:
        self._closed = True
        self._idle.cancel()
        for stream in list(self._streams.values()):
            stream.end(error)
        self._streams.clear()

    def pause_writing(self) -> None:
        self._paused = True

    def resume_writing(self) -> None:
        self._paused = False
        self._written_while_paused = 0
        self.flush()

    # ---- requests

    def _handle(self, event: Event) -> None:
        if isinstance(event, RequestReceived):
            self._begin(event)
            return
        if isinstance(event, ConnectionTerminated):
            self._close()
            return
        stream = self._streams.get(getattr(event, "stream_id", 0) or 0)
        if isinstance(event, DataReceived):
            if stream is None:
                self._frames.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            else:
                stream.receive(event.data, event.flow_controlled_length)
        elif isinstance(event, StreamEnded) and stream is not None:
            stream.receive_end()
        elif isinstance(event, StreamReset) and stream is not None:
            self._forget(stream)
            stream.end(ConnectionResetError("the client has cancelled the request"))

    def _begin(self, event: RequestReceived) -> None:
        headers = [(str(name), str(value)) for name, value in event.headers]
        if any(ILLEGAL & set(name + value) for name, value in headers) or " " in dict(headers).get(":path", ""):
            self._reset(event.stream_id, ErrorCodes.PROTOCOL_ERROR)
            return
        if time.monotonic() - self._since > self._most_seconds:
            self._go_away(event.stream_id)  # this request is still answered, since not every client would repeat it
        too_late = self._last_stream is not None and event.stream_id > self._last_stream
        # `h2` applies the limit only after the client has acknowledged it.
        if too_late or sum(not stream.complete for stream in self._streams.values()) >= MAX_STREAMS:
            self._reset(event.stream_id, ErrorCodes.REFUSED_STREAM)
            return
        stream = Stream(self, event.stream_id, self._make_handler())
        self._streams[event.stream_id] = stream
        stream.begin(headers, has_body=event.stream_ended is None)

    def _reset(self, stream: int, code: ErrorCodes) -> None:
        with contextlib.suppress(StreamClosedError):  # the client has cancelled it
            self._frames.reset_stream(stream, code)

    def _forget(self, stream: Stream) -> None:
        """Drops a stream, and returns to the connection's window the bytes that its handler has not read."""
        del self._streams[stream.number]
        self._active = time.monotonic()
        if stream.unread:
            self._frames.increment_flow_control_window(stream.unread)
            stream.unread = 0

    def taken(self, stream: int, count: int) -> None:
        """The request's handler has taken so many bytes. The client may send as many more, and learns it by the next
        `flush`."""
        self._frames.acknowledge_received_data(count, stream)

    # ---- answers

    def headers(self, stream: int, headers: list[tuple[str, str]], *, last: bool) -> None:
        self._frames.send_headers(stream, headers, end_stream=last)

    def flush(self) -> None:
        """Send what the client and the connection have room for."""
        for stream in list(self._streams.values()):
            while not self._paused and (size := self._room(stream)) > 0:  # new SETTINGS can make a window negative
                self._active = time.monotonic()
                self._frames.send_data(stream.number, *stream.next(size))
                self.transport.write(self._frames.data_to_send())
        waiting = self._frames.data_to_send()
        if waiting:
            self.transport.write(waiting)
            if self._paused:
                self._written_while_paused += len(waiting)

    def _room(self, stream: Stream) -> int:
        if not stream.waiting:
            return 0
        return min(self._frames.local_flow_control_window(stream.number), self._frames.max_outbound_frame_size)

    def finished(self, stream: Stream) -> None:
        """The whole answer is sent, or will not be."""
        if stream.number not in self._streams:
            return
        self._forget(stream)
        if not stream.complete:
            self._reset(stream.number, ErrorCodes.INTERNAL_ERROR)
        elif not stream.received:
            self._reset(stream.number, ErrorCodes.NO_ERROR)
        self.flush()


class Stream(asyncio.Transport):
    """One HTTP/2 request, which its handler sees as an HTTP/1.1 connection that ends with the response.

    Attributes:
        waiting: The part of the response that is not sent yet.
        received: Whether the whole request has arrived.
        complete: Whether the whole response is sent.
    """

    def __init__(self, connection: Http2, number: int, handler: web.RequestHandler) -> None:
        super().__init__()
        self.number = number
        self.waiting: deque[memoryview] = deque()  # no copies, since all downloads are of the same model
        self.received = False
        self.complete = False
        self._connection = connection
        self._handler = handler
        self._chunked = False
        self._closing = False
        self._stopped = False
        self._full = False
        self.unread = 0  # bytes for which the handler has no room yet
        self._head = b""  # the head of the answer, as far as it has arrived
        self._left: int | None = None  # bytes of the answer's body that have not come; None: its head has not come

    # ---- the request

    def begin(self, headers: list[tuple[str, str]], *, has_body: bool) -> None:
        fields = dict(headers)
        self._chunked = has_body and "content-length" not in fields
        self._bodiless = fields[":method"] == "HEAD"
        lines = [f"{fields[':method']} {fields.get(':path', '')} HTTP/1.1", f"Host: {fields.get(':authority', '')}"]
        lines += [f"{name}: {value}" for name, value in headers if not name.startswith(":") and name != "host"]
        lines += ["Connection: close", *(["Transfer-Encoding: chunked"] if self._chunked else []), "", ""]
        self.received = not has_body
        self._handler.connection_made(self)
        self._handler.data_received("\r\n".join(lines).encode("latin-1"))

    def receive(self, data: bytes, counted: int) -> None:
        """Passes a part of the request body to the handler.

        Args:
            counted: How many bytes of the client's flow-control window the data have used.
        """
        self._handler.data_received(b"%x\r\n%b\r\n" % (len(data), data) if self._chunked and data else data)
        if self._stopped:
            self.unread += counted
        else:
            self._connection.taken(self.number, counted)

    def receive_end(self) -> None:
        self.received = True
        if self._chunked:
            self._handler.data_received(b"0\r\n\r\n")

    def pause_reading(self) -> None:
        self._stopped = True

    def resume_reading(self) -> None:
        self._stopped = False
        if self.unread and not self._closing:
            self._connection.taken(self.number, self.unread)
            self.unread = 0
            self._connection.flush()

    # ---- the answer

    def write(self, data: Any) -> None:
        if self._closing:
            return
        if self._left is None:
            self._head += bytes(data)
            data = self._read_head()
        if self._left is not None and data:
            self._left -= len(data)
            view = memoryview(data)
            self.waiting.append(view if view.readonly else memoryview(bytes(view)))
            if sum(map(len, self.waiting)) > HIGH_BYTES and not self._full:
                self._full = True
                self._handler.pause_writing()
        self._connection.flush()

    def _read_head(self) -> bytes:
        """Send the headers once they are there. Returns what follows them."""
        while self._left is None and b"\r\n\r\n" in self._head:
            head, _, self._head = self._head.partition(b"\r\n\r\n")
            first, *lines = head.decode("latin-1").split("\r\n")
            status = first.split()[1]
            fields = [(name.lower(), value.strip()) for name, _, value in (line.partition(":") for line in lines)]
            headers = [(":status", status), *(field for field in fields if field[0] not in OF_THE_CONNECTION)]
            if status == "100":
                self._connection.headers(self.number, headers, last=False)
                continue
            bodiless = self._bodiless or status in ("204", "304")
            self._left = int(dict(fields).get("content-length", 0)) if not bodiless else 0
            self.complete = not self._left
            self._connection.headers(self.number, headers, last=self.complete)
        rest, self._head = (self._head, b"") if self._left is not None else (b"", self._head)
        return rest

    def next(self, size: int) -> tuple[bytes, bool]:
        """Returns the next bytes of the answer, and whether they are the last."""
        first = self.waiting.popleft()
        part = bytes(first[:size])
        if len(first) > size:
            self.waiting.appendleft(first[size:])
        if self._full and not self._closing and sum(map(len, self.waiting)) < LOW_BYTES:
            self._full = False
            self._handler.resume_writing()
        self.complete = not self.waiting and self._left == 0
        if self.complete and self._closing:
            asyncio.get_running_loop().call_soon(self._connection.finished, self)
        return part, self.complete

    # ---- the end

    def close(self) -> None:
        """Called by the handler after its answer, which may still wait for the client."""
        if not self._closing:
            self._closing = True
            if self._left:  # the answer breaks off
                self.waiting.clear()
            loop = asyncio.get_running_loop()
            loop.call_soon(self._handler.connection_lost, None)
            if not self.waiting:
                loop.call_soon(self._connection.finished, self)

    def abort(self) -> None:
        self.waiting.clear()
        self.close()

    def end(self, error: Exception | None) -> None:
        """The client, or its connection, is gone."""
        if not self._closing:
            self._closing = True
            self._handler.connection_lost(error)

    def is_closing(self) -> bool:
        return self._closing

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._connection.transport.get_extra_info(name, default)
