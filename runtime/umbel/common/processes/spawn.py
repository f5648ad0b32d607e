"""Starts ``python -m MODULE``: as a fork if a fork server is there and answers, and otherwise as a new Python."""

import asyncio
import contextlib
import json
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from umbel.common.processes import forks, lifeline

FORK_SECONDS = 60.0  # for the answer of a fork server, which may be importing a framework


@dataclass(frozen=True, slots=True)
class Command:
    """The specification of a child process. The child ends when the process that started it does.

    Attributes:
        streams: The file descriptors for standard input, output and error. None inherits this process's stream.
        descriptors: Other file descriptors to pass, under the same numbers.
        own_group: Whether the child leads a new process group instead of joining this process's group.
        fork_server: The socket to the fork server for the user's code, if the child should inherit it.
        safe_path: Whether the working directory is left out of the child's ``sys.path``, as by ``python -P``.
    """

    module: str
    arguments: Sequence[str]
    environment: Mapping[str, str]
    streams: tuple[int | None, int | None, int | None] = (None, None, None)
    descriptors: Sequence[int] = ()
    own_group: bool = False
    fork_server: socket.socket | None = None
    safe_path: bool = False

    @property
    def words(self) -> list[str]:
        return [sys.executable, *(["-P"] if self.safe_path else []), "-m", self.module, *self.arguments]

    def inherited(self) -> tuple[dict[str, str], list[int]]:
        """Returns the whole environment of the process, and all its descriptors other than the streams."""
        environment = lifeline.add_to(self.environment)
        if self.fork_server is None:
            return environment, list(self.descriptors)
        number = self.fork_server.fileno()
        return {**environment, forks.VARIABLE: str(number)}, [*self.descriptors, number]


class Forked:
    """A process that a fork server has started, with the methods of `asyncio.subprocess.Process` that Umbel uses.

    Its keeper sends the exit code over the connection, and kills the process if the connection closes before that.
    """

    def __init__(self, pid: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self._ended = asyncio.ensure_future(self._await_end(reader, writer))

    async def _await_end(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> int:
        with contextlib.closing(writer):
            try:
                self.returncode = _exit_code(await reader.readline())
            except OSError:
                self.returncode = _exit_code(b"")
        return self.returncode

    async def wait(self) -> int:
        return await asyncio.shield(self._ended)

    def send_signal(self, number: int) -> None:
        if self.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class BlockingFork:
    """The same for callers without an event loop, with the methods of `subprocess.Popen` that Umbel uses.

    Raises:
        OSError: No process was started.
    """

    def __init__(self, command: Command, server: socket.socket) -> None:
        with _request(command, server) as connection, contextlib.ExitStack() as unless_started:
            # Without a buffer, which could hide the exit code from `poll`.
            self._keeper = unless_started.enter_context(connection.makefile("rb", buffering=0))
            connection.settimeout(FORK_SECONDS)
            self.pid = _pid(self._keeper.readline())
            connection.settimeout(None)
            unless_started.pop_all()
        self.returncode: int | None = None

    def poll(self) -> int | None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            return self.wait(0)
        return None

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            ended = select.poll()
            ended.register(self._keeper, select.POLLIN)
            if not ended.poll(timeout and timeout * 1000):
                raise subprocess.TimeoutExpired(str(self.pid), timeout or 0)
            with self._keeper:
                self.returncode = _exit_code(self._keeper.readline())
        return self.returncode

    def kill(self) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)


Spawned = Forked | asyncio.subprocess.Process


async def spawn(command: Command, server: socket.socket | None) -> Spawned:
    """Starts the command as a fork if possible, and otherwise in a new interpreter.

    Args:
        server: The socket to the fork server.
    """
    if server is not None:
        with contextlib.suppress(
            OSError
        ):  # the server has ended or hangs, or the system has no descriptors left for it
            return await _fork(command, server)
    return await asyncio.create_subprocess_exec(*command.words, **_popen_options(command))


def spawn_blocking(command: Command, server: socket.socket | None) -> BlockingFork | subprocess.Popen[bytes]:
    """Does the same as `spawn` without an event loop. On Linux, a new interpreter ends with the calling thread."""
    if server is not None:
        with contextlib.suppress(OSError):
            return BlockingFork(command, server)
    return subprocess.Popen(command.words, **_popen_options(command))


def _popen_options(command: Command) -> dict[str, Any]:
    environment, descriptors = command.inherited()
    streams = dict(zip(("stdin", "stdout", "stderr"), command.streams, strict=True))
    return {**streams, "pass_fds": descriptors, "env": environment, "process_group": 0 if command.own_group else None}


async def _fork(command: Command, server: socket.socket) -> Forked:
    """Raises OSError if no process was started."""
    reader, writer = await asyncio.open_connection(sock=_request(command, server))
    with contextlib.ExitStack() as unless_started:
        unless_started.callback(writer.close)
        pid = _pid(await asyncio.wait_for(reader.readline(), FORK_SECONDS))
        unless_started.pop_all()
    return Forked(pid, reader, writer)


def _request(command: Command, server: socket.socket) -> socket.socket:
    """Asks the fork server to start the command. Returns the connection to the keeper."""
    environment, descriptors = command.inherited()
    request = {
        "module": command.module,
        "arguments": list(command.arguments),
        "environment": environment,
        "directory": os.getcwd(),
        "numbers": [0, 1, 2, *descriptors],
        "group": 0 if command.own_group else os.getpgrp(),
        "safe_path": command.safe_path,
    }
    streams = [own if given is None else given for own, given in enumerate(command.streams)]
    ours, theirs = socket.socketpair()
    with contextlib.ExitStack() as unless_sent:
        unless_sent.enter_context(ours)
        with theirs:  # closed here, so that the connection ends if the server does
            for end in (ours, theirs):
                end.setblocking(True)  # whatever default timeout the caller of `umbel.run` has set
            socket.send_fds(server, [forks.START], [theirs.fileno(), *streams, *descriptors])
        ours.sendall(json.dumps(request).encode() + b"\n")
        unless_sent.pop_all()
    return ours


def _pid(line: bytes) -> int:
    if not line:
        raise ConnectionError("the fork server did not start a process")
    return int(json.loads(line)["pid"])


def _exit_code(line: bytes) -> int:
    """Without a line, the keeper was killed, and the kernel kills the process with it."""
    return int(json.loads(line)["code"]) if line else -signal.SIGKILL
