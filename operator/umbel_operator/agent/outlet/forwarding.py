"""Connects clients that have no route out with their jobs' servers.

The outlet passes on bytes and writes nothing to disk. TLS is between client and server; the outlet reads only the
server's name in the first message. `routes` says who may use the name. The connection goes through the hub's entrance
if the silo uses one, and otherwise to the server's address.
"""

import asyncio
import contextlib
import socket
import time
from collections.abc import Awaitable, Callable, Sequence

from umbel.wire import keepalive
from umbel.wire.address import caller_address
from umbel.wire.listening import listen
from umbel_operator.agent.decisions.routes import RouteAddress, Routes, permits
from umbel_operator.agent.outlet import client_hello
from umbel_operator.service import logs
from umbel_operator.tunnel import carry, dial, protocol
from umbel_operator.tunnel.carry import Streams

CHUNK = 1 << 16  # each direction of a connection buffers at most two chunks; then the sender has to wait
HELLO_SECONDS = 10.0
DIAL_SECONDS = 10.0
STALL_SECONDS = 60.0  # a connection ends if its receiver takes no data for this long
LINGER_SECONDS = 10.0  # how long a connection stays open after one direction has ended
POLL_SECONDS = 5.0
FRESH_SECONDS = 0.5

Look = Callable[[], Awaitable[Routes]]


class OutletServer:
    """A TCP server that forwards clients' TLS connections to their jobs' servers.

    Args:
        look: Returns the permitted routes. It may raise OSError.
        limit: The maximum number of concurrent connections.

    Attributes:
        entrance: Returns the hub's entrance. None while the silo does not use one.
    """

    def __init__(self, look: Look, limit: int) -> None:
        self._look = look
        self._limit = limit
        self._routes: Routes = {}
        self._routes_read_at = float("-inf")
        self.entrance: Callable[[], dial.Entrance] | None = None
        self._open: dict[asyncio.Task[None], tuple[str, str] | None] = {}  # the server's name, and the caller
        self._listening: list[asyncio.Server] = []
        self._watching: asyncio.Task[None] | None = None
        self._warn = logs.BoundedWarnings().warning  # a client tries again several times a second

    async def start(self, host: str, port: int) -> int:
        """Listens there, and returns the port. Raises OSError."""
        listening = listen(host, port)
        await self.accept([listening])
        return int(listening.getsockname()[1])

    async def accept(self, sockets: Sequence[socket.socket]) -> None:
        """Like `start`, with sockets that listen already."""
        self._listening += [await asyncio.start_server(self._accept, sock=sock, limit=CHUNK) for sock in sockets]
        self._watching = asyncio.create_task(self._watch())

    async def close(self) -> None:
        for listening in self._listening:
            listening.close()
        tasks = [*self._open, *([self._watching] if self._watching is not None else [])]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def look(self) -> None:
        """Reads the routes again, and closes connections that are not permitted any more."""
        try:
            routes = await self._look()
            self._routes_read_at = time.monotonic()
        except OSError as error:  # without an answer the routes stay as they were
            logs.warning("the outlet cannot read its routes", error=str(error))
            return
        before = self._routes
        self._routes = routes
        for task, connection in list(self._open.items()):
            if connection is None:  # it has not named its server yet
                continue
            name, caller = connection
            old_route = before.get(name)
            has_moved = isinstance(old_route, RouteAddress) and old_route != self._routes.get(name)
            if not permits(self._routes, name, caller) or has_moved:
                logs.info("closing an outlet connection whose route was removed or changed", name=name)
                task.cancel()

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(POLL_SECONDS)
            await self.look()

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        if len(self._open) >= self._limit:
            self._warn(
                f"the outlet has reached its limit of {self._limit} connections; with Slurm, raise "
                "slurm.relay.connections"
            )
            writer.transport.abort()
            return
        self._open[task] = None
        try:
            await self._serve((reader, writer), task)
        except (OSError, TimeoutError, ValueError, EOFError, dial.TunnelError) as error:
            self._warn("a connection through the outlet ended early", error=str(error) or type(error).__name__)
        except asyncio.CancelledError:
            pass  # cancelled by `look` or `close`, and nobody waits for this task
        finally:
            await _abort(writer)
            del self._open[task]

    async def _serve(self, near: Streams, task: asyncio.Task[None]) -> None:
        async with asyncio.timeout(HELLO_SECONDS):
            name, hello = await _read_hello(near[0])
        caller = caller_address((near[1].get_extra_info("peername") or [""])[0])
        if not permits(self._routes, name, caller) and time.monotonic() - self._routes_read_at > FRESH_SECONDS:
            await self.look()
        if not permits(self._routes, name, caller):
            raise ValueError(f"no client of this silo at {caller} has a server with the requested name")
        self._open[task] = name, caller
        route = self._routes[name]
        if self.entrance is not None:
            await _forward_through_entrance(self.entrance(), name, near, hello)
        elif isinstance(route, RouteAddress):
            await _forward_directly(route, near, hello)


async def _forward_through_entrance(entrance: dial.Entrance, name: str, near: Streams, hello: bytes) -> None:
    """Forwards a client's connection through a tunnel to the hub's entrance.

    Args:
        name: The server's name. The hub chose it, so it might lead a client to the hub's own services.

    Raises:
        ValueError: The name belongs to such a service.
        TunnelError: The tunnel fails.
        OSError: A connection fails.
    """
    if name in (protocol.JOIN, protocol.API):
        raise ValueError(f"{name} is not a valid server name")
    _set_options(near[1].get_extra_info("socket"))
    async with dial.dial(entrance, name) as tunnel:
        await tunnel.socket.send_bytes(hello)
        await carry.carry(tunnel.socket, near)
        near[1].transport.abort()  # at once, because closing a broken tunnel takes seconds


async def _forward_directly(route: RouteAddress, near: Streams, hello: bytes) -> None:
    async with asyncio.timeout(DIAL_SECONDS):
        far = await asyncio.open_connection(route.host, route.port, limit=CHUNK)
    try:
        far[1].write(hello)
        await _pump_both_ways(near, far)
    finally:
        await _abort(far[1])


async def _read_hello(reader: asyncio.StreamReader) -> tuple[str, bytes]:
    """Returns the server's name and all bytes that were read. Raises ValueError or EOFError."""
    read = b""
    while True:
        with contextlib.suppress(client_hello.Incomplete):
            return client_hello.server_name(read), read
        more = await reader.read(client_hello.MOST_BYTES + 1 - len(read))
        if not more:
            raise EOFError("the connection closed before sending a server name")
        read += more


async def _pump_both_ways(near: Streams, far: Streams) -> None:
    """Passes on data until both directions have ended. Raises OSError or TimeoutError."""
    for _, writer in (near, far):
        writer.transport.set_write_buffer_limits(high=CHUNK)
        _set_options(writer.get_extra_info("socket"))
    pumps = [asyncio.create_task(_pump(near[0], far[1])), asyncio.create_task(_pump(far[0], near[1]))]
    try:
        await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
        if all(pump.exception() is None for pump in pumps if pump.done()):
            await asyncio.wait(pumps, timeout=LINGER_SECONDS)
    finally:
        for pump in pumps:
            pump.cancel()
        ends = await asyncio.gather(*pumps, return_exceptions=True)
    for end in ends:
        if isinstance(end, OSError | TimeoutError):
            raise end


async def _pump(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
    while data := await source.read(CHUNK):
        sink.write(data)
        async with asyncio.timeout(STALL_SECONDS):
            await sink.drain()
    sink.write_eof()


async def _abort(writer: asyncio.StreamWriter) -> None:
    writer.transport.abort()
    with contextlib.suppress(OSError):
        await writer.wait_closed()


def _set_options(connection: socket.socket) -> None:
    # asyncio sets TCP_NODELAY only on sockets of its own making.
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    keepalive.set_timing(connection, idle=60, interval=20, probes=3)
