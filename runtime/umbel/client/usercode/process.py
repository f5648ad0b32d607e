"""Starts the user's process when it is needed, passes requests to it, and starts a new one if it has died.

Requests are answered one after the other. If a caller is cancelled, its request continues, and the next one waits for
it. If the process dies, only the current request is lost. A new process first gets the requests that prepared the old
one.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import signal
import socket
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from umbel.client.usercode import children
from umbel.client.usercode.control import Control
from umbel.client.usercode.memory import Shared
from umbel.client.usercode.requests import ClientSetup, Message
from umbel.errors import UmbelError
from umbel.wire import forks
from umbel.wire.spawn import Command, spawn

log = logging.getLogger("umbel.client")

MAX_DEATHS = 5  # in a row
END_SECONDS = 3.0  # for exit handlers of the user's code
ANSWER_BYTES = 1 << 24


class CodeFault(UmbelError):
    """The user's code cannot do what it was asked for. The text is one line."""


class DiskFault(CodeFault):
    """The silo's state cannot be stored or read. Another start may succeed."""


class Died(UmbelError):
    """The user's process ended before it answered. The text says how it ended."""


@dataclass(frozen=True, slots=True)
class Running:
    """``ended``: describes how the process ended, once it has."""

    ended: asyncio.Future[str]
    kill: Callable[[], None]


# Before a batch scheduler ends a job, it signals every process of the job's group. The user's code learns of this from
# its context instead. So under a scheduler it gets a group of its own, which the scheduler ends with the job. At a
# terminal it stays in this group, because only one group can read there.
SCHEDULERS = ("SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID", "SGE_TASK_ID", "_CONDOR_SLOT")

Start = Callable[[str, socket.socket, Shared], Awaitable[Running]]


async def start(silo: str, connection: socket.socket, shared: Shared) -> Running:
    """Starts the process. Its output goes to the same place as this process's."""
    others = children.adopt()
    descriptors = (connection.fileno(), *shared)
    command = Command(
        "umbel.client.usercode",
        (silo, ",".join(map(str, descriptors))),
        os.environ,
        descriptors=descriptors,
        own_group=any(name in os.environ for name in SCHEDULERS) and not os.isatty(0),
    )
    process = await spawn(command, forks.for_user_code())

    async def ended() -> str:
        code = await process.wait()
        children.end(others)  # workers that the user's process has left
        return _describe_end(code)

    def kill() -> None:
        with contextlib.suppress(ProcessLookupError):
            process.kill()

    return Running(asyncio.ensure_future(ended()), kill)


def _describe_end(code: int) -> str:
    """Describes how a process with this exit code ended."""
    if code >= 0:
        return f"ended with exit status {code}"
    name = signal.Signals(-code).name if -code in set(signal.Signals) else str(-code)
    hint = "; the machine may be out of memory" if -code == signal.SIGKILL else ""
    return f"was killed by {name}{hint}"


class _Child:
    """One process and the socket to it."""

    def __init__(self, running: Running, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._running = running
        self._reader = reader
        self._writer = writer
        self.doomed = False

    @classmethod
    async def start(cls, start: Start, setup: ClientSetup, shared: Shared) -> _Child:
        ours, theirs = socket.socketpair()
        with theirs:
            running = await start(setup.silo, theirs, shared)
        child = cls(running, *await asyncio.open_connection(sock=ours, limit=ANSWER_BYTES))
        child.say(setup.to_message())
        return child

    def say(self, message: Message) -> None:
        self._writer.write(json.dumps(message).encode() + b"\n")

    async def answer(self) -> Message | None:
        """Returns the next answer, or None if the process has ended."""
        line = asyncio.ensure_future(self._reader.readline())
        # The process's own children may keep the socket open after it has died, so both are waited for.
        either: set[asyncio.Future[Any]] = {line, self._running.ended}
        await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        if line.done() and line.exception() is None and line.result():
            answer: Message = json.loads(line.result())
            return answer
        line.cancel()
        return None

    def kill(self) -> None:
        self.doomed = True
        self._running.kill()

    async def end(self) -> str:
        """Ends the process, and kills it if that takes too long. Returns how it ended."""
        self._writer.close()
        await asyncio.wait({self._running.ended}, timeout=END_SECONDS)
        self._running.kill()
        with contextlib.suppress(OSError):
            await self._writer.wait_closed()
        return await self._running.ended


class Process:
    """The user's process. Starts a new one when needed."""

    def __init__(self, setup: ClientSetup, start: Start = start) -> None:
        self.shared = Shared.create()
        self.control = Control(self.shared.control)
        self._setup = setup
        self._start = start
        self._known: list[Message] = []  # requests that a new process gets first
        self._turn = asyncio.Lock()
        self._child: _Child | None = None
        self._deaths = 0
        self._closed = False

    async def ask(self, request: Message, *, keep: bool = False) -> Any:
        """Returns the answer to a request. Raises CodeFault, and Died if no answer will come.

        ``keep``: the request is repeated to every later process.
        """
        asking = asyncio.ensure_future(self._ask(request, keep))
        asking.add_done_callback(lambda done: done.cancelled() or done.exception())  # retrieve it for asyncio
        return await asyncio.shield(asking)

    async def idle(self) -> None:
        """Returns when all earlier requests have ended."""
        async with self._turn:
            pass

    def stop(self, call: int) -> None:
        """The call has to return soon, with what it has."""
        self.control.stop(call)

    def drop(self, call: int) -> None:
        """The call has to return soon, and its result is not wanted."""
        self.control.drop(call)

    def finished_one(self) -> None:
        """Notes that a task was finished. Resets the count of deaths."""
        self._deaths = 0

    def kill(self) -> None:
        """Ends the process, and with it the current request. The next request starts a new process."""
        if self._child is not None:
            self._child.kill()

    async def close(self) -> None:
        """Ends the process, after a short time for exit handlers of the user's code."""
        self._closed = True
        if self._child is not None:
            await self._child.end()

    async def _ask(self, request: Message, keep: bool) -> Any:
        async with self._turn:
            if self._child is not None and self._child.doomed:
                await self._child.end()
                self._child = None
            if self._child is None:
                self._child = await _Child.start(self._start, self._setup, self.shared)
                for known in self._known:
                    await self._exchange(self._child, known)
            answer = await self._exchange(self._child, request)
            if keep:
                self._known.append(request)
            return answer

    async def _exchange(self, child: _Child, request: Message) -> Any:
        if self._closed:
            raise Died("was ended with the client")
        child.say(request)
        answer = await child.answer()
        if answer is None:
            raise Died(await self._count_death(child))
        if "fault" in answer:
            raise (DiskFault if "disk" in answer else CodeFault)(answer["fault"])
        return answer["answer"]

    async def _count_death(self, child: _Child) -> str:
        """Returns how the process ended. Raises CodeFault if too many have died in a row."""
        how = await child.end()
        if self._closed:
            return "was ended with the client"
        self._child = None
        self._deaths += 1
        log.error("the process of the client's code %s", how)
        if self._deaths >= MAX_DEATHS:
            raise CodeFault(f"the process of the client's code died {self._deaths} times in a row; the last one {how}")
        return how
