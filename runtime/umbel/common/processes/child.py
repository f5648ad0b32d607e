"""The child process in which a user's code runs, and the protocol between it and its parent.

The user's code never runs in a process that talks to the network. It may crash, hang, use up the memory or install
signal handlers, and Umbel must still be able to report that and go on. So a client runs its training or its answers to
questions in a child process, and a server runs a job's program in one. All three use this module.

It promises that the child ends with its parent, and that the parent always learns how the child has ended. On Linux,
the parent then also kills the workers that the child has left behind.

The two processes share a socket. A message is a JSON object and a body of bytes, which is often empty. The lengths of
both come first, as two little-endian numbers of 8 bytes.
"""

import asyncio
import contextlib
import json
import os
import signal
import socket
import struct
import sys
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from umbel.common.contracts.failure_report import describe_end
from umbel.common.processes import orphans
from umbel.common.processes.spawn import Command, spawn

LENGTHS = struct.Struct("<QQ")
BUFFER_BYTES = 4 << 20

# Python orders a set of strings by their hashes. A program must ask the same questions after a restart, and all silos
# must answer in the same order, so their processes get this variable.
FIXED_HASHES = {"PYTHONHASHSEED": "0"}

_started: set[int] = set()  # the ids of the running children, which are not orphans of one another


class ChildMessage(NamedTuple):
    """A message between parent and child, in either direction."""

    fields: dict[str, Any]
    body: bytes


def _head(fields: Mapping[str, Any], body: bytes) -> bytes:
    text = json.dumps(fields).encode()
    return LENGTHS.pack(len(text), len(body)) + text


@dataclass(frozen=True, slots=True)
class StartedProcess:
    """A process that has been started. Once it has ended, ``ended`` says how, as in "was killed by SIGSEGV"."""

    ended: asyncio.Future[str]
    kill: Callable[[], None]


async def start_process(command: Command, fork_server: socket.socket | None = None) -> StartedProcess:
    """Starts a process for a user's code. When it ends, the workers that it leaves behind are killed."""
    others = orphans.adopt()
    process = await spawn(command, fork_server)
    _started.add(process.pid)

    async def ended() -> str:
        code = await process.wait()
        _started.discard(process.pid)
        orphans.end(others | _started)
        return describe_end(code)

    def kill() -> None:
        if process.returncode is None:  # not `process.kill`, which may collect the exit code before asyncio does
            with contextlib.suppress(ProcessLookupError):
                os.kill(process.pid, signal.SIGKILL)

    return StartedProcess(asyncio.ensure_future(ended()), kill)


class Child:
    """A child process as its parent sees it. ``killed`` is true once `kill` has been called."""

    def __init__(self, process: StartedProcess, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._process = process
        self._reader = reader
        self._writer = writer
        self.killed = False

    @classmethod
    async def start(cls, start: Callable[[socket.socket], Awaitable[StartedProcess]]) -> Child:
        """Makes a socket, and has ``start`` start a process with the other end of it."""
        ours, theirs = socket.socketpair()
        with theirs:
            process = await start(theirs)
        return cls(process, *await asyncio.open_connection(sock=ours, limit=BUFFER_BYTES))

    def send(self, fields: Mapping[str, Any], body: bytes = b"") -> None:
        self._writer.write(_head(fields, body))
        self._writer.write(body)

    async def receive(self) -> ChildMessage | None:
        """Returns the next message, or None if the process has ended."""
        reading = asyncio.ensure_future(self._read())
        # The process's own children may keep the socket open after it has died, so both are waited for.
        either: set[asyncio.Future[Any]] = {reading, self._process.ended}
        try:
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            return reading.result() if reading.done() else None
        finally:
            reading.cancel()

    async def _read(self) -> ChildMessage | None:
        try:
            text, body = LENGTHS.unpack(await self._reader.readexactly(LENGTHS.size))
            return ChildMessage(json.loads(await self._reader.readexactly(text)), await self._reader.readexactly(body))
        except EOFError, OSError:
            return None

    def kill(self) -> None:
        self.killed = True
        self._process.kill()

    async def end(self, patience: float = 0.0) -> str:
        """Closes the socket, and kills the process unless it ends within ``patience`` seconds. Returns how it ended."""
        self._writer.transport.abort()
        if patience:
            await asyncio.wait({self._process.ended}, timeout=patience)
        self._process.kill()
        with contextlib.suppress(OSError):
            await self._writer.wait_closed()
        return await asyncio.shield(self._process.ended)


class Parent:
    """The parent process as its child sees it. The methods block."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._stream = connection.makefile("rb")

    def send(self, fields: Mapping[str, Any], body: bytes = b"") -> None:
        """Sends a message. If the parent is gone, the next `receive` says so."""
        for stream in (sys.stdout, sys.stderr):  # the parent may kill this process once it has the message
            with contextlib.suppress(Exception):  # the user's code may have closed or replaced the stream
                stream.flush()
        with contextlib.suppress(ConnectionError):
            self._connection.sendall(_head(fields, body))
            self._connection.sendall(body)

    def receive(self) -> ChildMessage | None:
        """Returns the next message, or None if the parent has closed the socket or is gone."""
        try:
            text, body = LENGTHS.unpack(self._exactly(LENGTHS.size))
            return ChildMessage(json.loads(self._exactly(text)), self._exactly(body))
        except EOFError, ConnectionError:
            return None

    def _exactly(self, count: int) -> bytes:
        read = self._stream.read(count)
        if len(read) < count:
            raise EOFError
        return read

    def close(self) -> None:
        self._stream.close()
        self._connection.close()
