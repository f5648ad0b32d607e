"""One silo's link to the server: a relay on loopback, to which the events of real networks happen."""

import asyncio
import contextlib
import math
import socket
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field

from .short_timers import IDLE_SECONDS

PIECE_BYTES = 16 * 1024
USUAL_RATE, SLOW_RATE = 2e6, 150e3  # bytes a second
OUTAGE_SECONDS = 2.0


@dataclass(eq=False)
class Relayed:
    """One connection. A silent one passes nothing on, not even its end."""

    ends: tuple[asyncio.StreamWriter, ...]
    silent: bool = False
    active: float = field(default_factory=time.monotonic)

    def cut(self) -> None:
        for end in self.ends:
            end.transport.abort()


class Link:
    """``passed``: the bytes that have gone "up" and "down", with all that TLS and the transport add. ``moved``: is
    called whenever they grow. Each event is a method, which returns when the event has had its effect."""

    def __init__(self, port: int) -> None:
        self.passed: Counter[str] = Counter()
        self.moved: Callable[[], None] = lambda: None
        self._port = port
        self._rate, self._idle, self._down = USUAL_RATE, math.inf, False
        self._connections: list[Relayed] = []
        self._tasks: list[asyncio.Task[None]] = []

    async def cut(self) -> None:
        for connection in self._connections:
            connection.cut()

    async def silent_connection(self) -> None:
        """As when a phone leaves its Wi-Fi: new connections work."""
        for connection in self._connections:
            connection.silent = True

    async def outage(self) -> None:
        self._down = True
        await self.cut()
        await asyncio.sleep(OUTAGE_SECONDS)
        self._down = False

    async def idle_proxy(self) -> None:
        """From now on idle connections are closed."""
        self._idle = IDLE_SECONDS
        await self.slow_link()  # so that a transfer outlasts the idle time of the other connections

    async def slow_link(self) -> None:
        self._rate = SLOW_RATE
        await asyncio.sleep(3 * IDLE_SECONDS)
        self._rate = USUAL_RATE

    @contextlib.asynccontextmanager
    async def listening(self) -> AsyncIterator[int]:
        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._tasks.append(asyncio.create_task(self._relay(reader, writer)))

        async with await asyncio.start_server(accept, "127.0.0.1", 0, limit=PIECE_BYTES) as server:
            # Loopback would buffer megabytes, which would still pass after their sender has given up.
            server.sockets[0].setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * PIECE_BYTES)
            self._tasks.append(asyncio.create_task(self._close_idle()))
            try:
                yield server.sockets[0].getsockname()[1]
            finally:
                for task in self._tasks:
                    task.cancel()
                await self.cut()
                await asyncio.wait(self._tasks)

    async def _close_idle(self) -> None:
        while True:
            await asyncio.sleep(IDLE_SECONDS / 10)
            for connection in self._connections:
                if time.monotonic() - connection.active > self._idle:
                    connection.cut()

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = Relayed((writer,))
        self._connections.append(connection)
        try:
            if self._down:
                raise ConnectionRefusedError
            onward_reader, onward = await asyncio.open_connection("127.0.0.1", self._port)
        except OSError:
            return connection.cut()
        connection.ends += (onward,)
        await asyncio.gather(
            self._copy(connection, reader, onward, "up"), self._copy(connection, onward_reader, writer, "down")
        )

    async def _copy(self, of: Relayed, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, way: str) -> None:
        with contextlib.suppress(OSError):
            while (data := await reader.read(PIECE_BYTES)) and not of.silent and not writer.is_closing():
                writer.write(data)
                of.active = time.monotonic()
                self.passed[way] += len(data)
                self.moved()
                await writer.drain()
                await asyncio.sleep(len(data) / self._rate)
        if not of.silent:
            of.cut()
