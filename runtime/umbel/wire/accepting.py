"""Accepts TLS connections in the order in which they came.

Only some handshakes are under way at a time, and the other callers wait in the kernel's queue. asyncio's own server
accepts all of them at once. If thousands of devices connect, each handshake then takes as long as all together, and
most fail because their time is over.
"""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable

from umbel.wire import tls

AT_A_TIME = 200
SLOW_SECONDS = 1.0  # after that, a handshake that has not ended no longer keeps others waiting
HANDSHAKE_SECONDS = 10.0
PAUSE_SECONDS = 1.0  # after a failure, such as too many open files


class Accepting:
    """A loop that accepts connections on a socket until `stop`. ``protocol`` makes the protocol of each connection."""

    def __init__(self, listening: socket.socket, context: ssl.SSLContext, protocol: Callable[[], asyncio.Protocol]):
        listening.setblocking(False)
        self._listening = listening
        self._context = context
        self._protocol = protocol
        self._places = asyncio.Semaphore(AT_A_TIME)
        self._holding: set[socket.socket] = set()  # connections that have a place
        self._handshakes: set[asyncio.Task[None]] = set()
        self._accepting = asyncio.create_task(self._accept())

    async def stop(self) -> None:
        """Close the listening socket and the connections whose handshake has not ended."""
        tasks = {self._accepting, *self._handshakes}
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        self._listening.close()

    async def _accept(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            await self._places.acquire()
            try:
                connection, _ = await loop.sock_accept(self._listening)
            except OSError:
                self._places.release()
                await asyncio.sleep(PAUSE_SECONDS)
                continue
            self._holding.add(connection)
            task = asyncio.create_task(self._shake_hands(connection))
            self._handshakes.add(task)
            task.add_done_callback(self._handshakes.discard)

    async def _shake_hands(self, connection: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        slow = loop.call_later(SLOW_SECONDS, self._leave, connection)
        try:
            with contextlib.suppress(OSError):  # a caller that is refused, has left, or is no client at all
                await tls.accept(connection, self._context, self._protocol(), HANDSHAKE_SECONDS)
        finally:
            slow.cancel()
            self._leave(connection)

    def _leave(self, connection: socket.socket) -> None:
        """Frees this connection's handshake slot for the next one."""
        if connection in self._holding:
            self._holding.remove(connection)
            self._places.release()
