"""A process for the user's code, and the socket to it. A message is a JSON object and some bytes."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import socket
import struct
import sys
from collections.abc import Mapping
from typing import Any

from umbel.common import lifeline

Message = tuple[dict[str, Any], bytes]
LENGTHS = struct.Struct("<QQ")
BUFFER_BYTES = 4 << 20


def _head(said: Mapping[str, Any], body: bytes) -> bytes:
    text = json.dumps(said).encode()
    return LENGTHS.pack(len(text), len(body)) + text


class Child:
    """The parent's end."""

    def __init__(
        self, process: asyncio.subprocess.Process, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._process, self._reader, self._writer = process, reader, writer
        self._ended = asyncio.ensure_future(process.wait())

    @classmethod
    async def start(cls, module: str) -> Child:
        """Runs ``python -m module``, whose output goes where this process's goes. Its sets have a fixed order."""
        ours, theirs = socket.socketpair()
        with theirs:
            process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", module, str(theirs.fileno())),
                pass_fds=(theirs.fileno(),),
                env={**os.environ, "PYTHONHASHSEED": "0", lifeline.VARIABLE: str(os.getpid())},
            )
        return cls(process, *await asyncio.open_connection(sock=ours, limit=BUFFER_BYTES))

    def send(self, said: Mapping[str, Any], body: bytes = b"") -> None:
        self._writer.write(_head(said, body))
        self._writer.write(body)

    async def receive(self) -> Message | None:
        """Returns None if the process has ended. Its own children may keep the socket open then."""
        reading = asyncio.ensure_future(self._read())
        either: set[asyncio.Future[Any]] = {reading, self._ended}
        try:
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            return reading.result() if reading.done() else None
        finally:
            reading.cancel()

    async def _read(self) -> Message | None:
        try:
            text, body = LENGTHS.unpack(await self._reader.readexactly(LENGTHS.size))
            return json.loads(await self._reader.readexactly(text)), await self._reader.readexactly(body)
        except (EOFError, OSError):
            return None

    async def end(self) -> str:
        """Kills the process if it lives. Returns how it ended."""
        if self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._process.pid, signal.SIGKILL)
        self._writer.close()
        code = await asyncio.shield(self._ended)
        return f"ended with exit status {code}" if code >= 0 else f"was killed by signal {-code}"


class Parent:
    """The child's end. The child ignores INT and TERM, which the parent handles, and exits when the parent is gone."""

    def __init__(self) -> None:
        lifeline.hold()
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda *_: None)  # unlike SIG_IGN, this is not passed on to the code's own children
        connection = socket.socket(fileno=int(sys.argv.pop()))
        connection.set_inheritable(False)
        self._connection, self._stream = connection, connection.makefile("rb")

    def send(self, said: Mapping[str, Any], body: bytes = b"") -> None:
        for stream in (sys.stdout, sys.stderr):  # the parent may kill this process once it has the message
            with contextlib.suppress(OSError, ValueError):
                stream.flush()
        try:
            self._connection.sendall(_head(said, body))
            self._connection.sendall(body)
        except OSError:
            os._exit(0)

    def receive(self) -> Message:
        text, body = LENGTHS.unpack(self._exactly(LENGTHS.size))
        return json.loads(self._exactly(text)), self._exactly(body)

    def _exactly(self, count: int) -> bytes:
        with contextlib.suppress(OSError):
            if len(read := self._stream.read(count)) == count:
                return read
        os._exit(0)
