"""Simulates slow and broken lines: a relay on loopback that gives each connection a rate, a delay and breaks."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Coroutine, Iterator
from dataclasses import dataclass

PIECE_SECONDS = 0.01  # data are relayed in pieces that take this long on the line
LATE_SECONDS = 0.2  # the relay may lag this much on a busy machine without slowing the line
IDLE_SECONDS = 0.005  # after this long without data the line is idle, and its unused capacity is lost


async def until_one_ends(*directions: Coroutine[object, object, None]) -> None:
    """Runs the directions of a connection. When one ends or fails, the others are canceled."""
    tasks = [asyncio.create_task(direction) for direction in directions]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@dataclass(frozen=True)
class Shape:
    """``mbit``: the rate in each direction. ``delay``: seconds in one direction. ``cuts``: the connection breaks once
    after each of these numbers of bytes, counting both directions. ``drops_every``: seconds between breaks of all
    connections, or 0. ``lifetime``: seconds after which each connection is cut, as by some load balancers."""

    mbit: float
    delay: float = 0.0
    cuts: tuple[int, ...] = ()
    drops_every: float = 0.0
    lifetime: float | None = None


class Shaped:
    """Relays to ``target``. ``broken`` counts the breaks. The rate in ``shape`` may be changed at any time."""

    def __init__(self, target: str, shape: Shape) -> None:
        self.broken = 0
        self._target = target
        self.shape = shape
        self._cuts: Iterator[int] = iter(shape.cuts)
        self._next_cut = next(self._cuts, None)
        self._since_cut = 0
        self._connections: set[asyncio.Task[None]] = set()
        self._free_at = {True: 0.0, False: 0.0}  # when the line has passed what was put on it, by direction

    @contextlib.asynccontextmanager
    async def listening(self) -> AsyncIterator[str]:
        async with await asyncio.start_server(self._join, "127.0.0.1", 0, limit=64 * 1024) as server:
            dropping = asyncio.create_task(self._drop())
            try:
                yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            finally:
                dropping.cancel()
                await asyncio.gather(dropping, *self._break(), return_exceptions=True)

    def _break(self) -> list[asyncio.Task[None]]:
        """Ends every connection. Returns the tasks that are still busy with that."""
        connections = list(self._connections)
        for task in connections:
            task.cancel()
        return connections

    async def _drop(self) -> None:
        while self.shape.drops_every:
            await asyncio.sleep(self.shape.drops_every)
            self.broken += 1
            self._break()

    async def _join(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._connections.add(task)
        task.add_done_callback(self._connections.discard)
        host, _, port = self._target.rpartition(":")
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            onward_reader, onward_writer = await asyncio.open_connection(host, int(port), limit=64 * 1024)
            with contextlib.closing(onward_writer):
                up, down = self._pass(reader, onward_writer, up=True), self._pass(onward_reader, writer, up=False)
                try:
                    await asyncio.wait_for(until_one_ends(up, down), self.shape.lifetime)
                except TimeoutError:
                    self.broken += 1
        writer.transport.abort()

    async def _pass(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, up: bool) -> None:
        """Relays until the connection ends or breaks."""
        loop = asyncio.get_running_loop()
        on_its_way: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()
        delivering = asyncio.create_task(self._deliver(on_its_way, writer))
        try:
            while True:
                rate = self.shape.mbit * 1e6 / 8
                piece = max(1024, int(rate * PIECE_SECONDS))
                asked = loop.time()
                if not (data := await reader.read(piece)):
                    return
                came = loop.time()
                began = came - (0.0 if came - asked > IDLE_SECONDS else LATE_SECONDS)
                self._free_at[up] = max(self._free_at[up], began) + len(data) / rate
                await asyncio.sleep(self._free_at[up] - loop.time())
                await on_its_way.put((loop.time() + self.shape.delay, data))
                if delivering.done():
                    return
        finally:
            delivering.cancel()
            await asyncio.gather(delivering, return_exceptions=True)

    async def _deliver(self, queue: asyncio.Queue[tuple[float, bytes]], writer: asyncio.StreamWriter) -> None:
        loop = asyncio.get_running_loop()
        while True:
            at, data = await queue.get()
            await asyncio.sleep(at - loop.time())
            writer.write(data)
            await writer.drain()
            if self._is_cut(len(data)):
                writer.transport.abort()
                return

    def _is_cut(self, passed: int) -> bool:
        self._since_cut += passed
        if self._next_cut is None or self._since_cut < self._next_cut:
            return False
        self._next_cut, self._since_cut = next(self._cuts, None), 0
        self.broken += 1
        return True
