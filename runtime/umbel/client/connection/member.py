"""Keeps a silo connected to its server until the job has ended, in a training job as in a job with a program.

A silo may lose its network, and a server may be restarted, at any moment of a job that runs for days. Neither should
need a person, or cost the work that the silo is doing. So a client's work does not belong to a connection. `Member`
opens one session after the other, with random and growing pauses between them, and the work goes on meanwhile.

Each session begins in the same way. The client says Hello, the server answers with Welcome, and the client compares
that with the terms which the silo has approved. It does no work for a server that has not passed this check.

Only an error that reconnecting cannot solve ends `Member.run`, with an exception whose text is one line for the user.
What a silo does within a session is up to a subclass: `TrainingMember` trains, and `AnsweringMember` answers questions.
"""

import asyncio
import logging
import math
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import ClassVar

from umbel.client.eligibility.rest import Rest
from umbel.client.privacy.protection import Protection
from umbel.client.protocol.current_link import CurrentLink, Link
from umbel.client.protocol.messages import hello
from umbel.client.reporting import progress
from umbel.common.backoff import Backoff
from umbel.errors import UmbelError
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import Connection, TransportError

log = logging.getLogger("umbel.client")


class RefusedError(UmbelError):
    """The server has refused this client, or the client the server's job. Reconnecting would not help."""


class NotApproved(RefusedError):
    """The server's job is not the one that the silo has approved."""


class ComeBack(UmbelError):
    """The server does not need this device now, and tells it to stay away for ``seconds``."""

    def __init__(self, seconds: float) -> None:
        super().__init__(f"not needed now; back in {seconds:.0f} s")
        self.seconds = seconds


class StayAway(UmbelError):
    """This device cannot take a task now, so it has closed its session."""


class Paused(UmbelError):
    """The server has agreed to a pause, so the client exits until its agent starts it again."""


@dataclass(frozen=True, slots=True)
class Timing:
    """The intervals and timeouts of a client's sessions, in seconds.

    Attributes:
        startup: For this time after its first attempt, a silo that has not reached its server yet waits at most
            ``startup_retry`` between attempts. Both start together, and the server is often the later one.
        patience: The minimum time that the user's code gets to stop when the job has ended.
        farewell: How long the client waits for the server to end the session after Stored. Closing the session at once
            could lose that message.
    """

    heartbeat: float = 15.0
    first_retry: float = 0.5
    longest_retry: float = 30.0
    startup: float = 180.0
    startup_retry: float = 1.0
    patience: float = 30.0
    farewell: float = 5.0

    def backoff(self) -> Backoff:
        return Backoff(self.first_retry, self.longest_retry, fixed=0.0)


class Member(ABC):
    """One silo's part in one job: its consecutive sessions with the server.

    Args:
        rest: Remembers across restarts how long the server has asked the client to stay away.
    """

    features: ClassVar[tuple[str, ...]]  # those that the client names in Hello, besides its protection's

    def __init__(
        self,
        connect: Callable[[], Awaitable[Connection]],
        timing: Timing | None = None,
        rest: Rest | None = None,
        protection: Protection | None = None,
    ) -> None:
        self._connect = connect
        self._timing = timing or Timing()
        self._rest = rest
        self._protection = protection or Protection()
        self._optional_features: list[str] = []  # those that depend on the site
        self._link = CurrentLink()
        self._backoff = self._timing.backoff()
        self._failed_sessions = 0  # since the last Welcome
        self._startup_ends = -math.inf  # on the loop's clock
        self._broken: asyncio.Future[str] | None = None

    # ---- what a subclass does

    @abstractmethod
    async def _begin(self) -> None:
        """Imports the user's code. Raises CodeFault."""

    async def _until_ready(self) -> None:  # noqa: B027 - by default a silo is always ready
        """Returns when the client may connect."""

    @abstractmethod
    def _check_terms(self, welcome: pb.Welcome) -> None:
        """Checks that the server's job is the job that the silo has approved.

        Raises:
            RefusedError: The server has another job, or other terms.
        """

    @abstractmethod
    async def _declare(self, link: Link, welcome: pb.Welcome) -> None:
        """Joins the job if this is the first session, and sends Declare."""

    @abstractmethod
    async def _handle(self, link: Link, message: pb.ServerMessage) -> None:
        """Handles a message about the work. It must return soon, because the next message waits for it."""

    def _session_ended(self) -> None:  # noqa: B027 - by default no work depends on the session
        """Stops whatever cannot go on without the session."""

    async def _finish(  # noqa: B027 - by default a silo stores nothing
        self, link: Link, finished: pb.Finished, messages: AsyncIterator[pb.ServerMessage]
    ) -> None:
        """Stores the job's result. After a TransportError the client reconnects, and the server repeats Finished."""

    @abstractmethod
    def _stop_work(self) -> None:
        """Cancels all work, because the client ends."""

    @abstractmethod
    async def _close(self) -> None:
        """Ends the user's process."""

    # ---- the sessions

    async def run(self) -> str:
        """Takes part until the job has ended. Returns the job's outcome, Complete or Failed.

        Raises RefusedError, CodeFault if the user's code cannot take part, and TransportError or LayoutError if
        reconnecting cannot help. Raises Paused if the client has asked for a pause.
        """
        broken: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._broken = broken
        serving = asyncio.ensure_future(self._serve())
        try:
            done, _ = await asyncio.wait({serving, broken}, return_when=asyncio.FIRST_COMPLETED)
            return done.pop().result()
        finally:
            self._stop_work()
            for future in (serving, broken):
                future.cancel()
            await asyncio.gather(serving, broken, return_exceptions=True)
            await self._close()

    def _break_off(self, error: BaseException) -> None:
        """Makes `run` raise an error of the work, which runs in tasks of its own."""
        if self._broken is not None and not self._broken.done():
            self._broken.set_exception(error)

    async def _serve(self) -> str:
        await self._begin()
        if self._rest is not None:
            pause = self._rest.seconds_left()
            if pause:
                log.info("%s", ComeBack(pause))
                await self._rest.wait()
        self._startup_ends = asyncio.get_running_loop().time() + self._timing.startup
        while True:
            await self._until_ready()
            try:
                outcome = await self._run_session()
                if outcome is not None:
                    return outcome
                pause = self._next_pause()
            except StayAway:
                pause = self._timing.first_retry
            except ComeBack as dismissal:
                log.info("%s", dismissal)
                pause = dismissal.seconds
                if self._rest is not None:
                    self._rest.begin(pause)
            await asyncio.sleep(pause)

    def _next_pause(self) -> float:
        """Returns the seconds to wait after a session has failed."""
        pause = self._backoff.next()
        is_starting = asyncio.get_running_loop().time() < self._startup_ends
        return min(pause, self._timing.startup_retry) if is_starting else pause

    async def _run_session(self) -> str | None:
        """Runs one session. Returns the job's outcome, or None if the client has to reconnect."""
        try:
            outcome = await self._connect_and_talk()
        except TransportError as error:
            if not error.retry:
                raise
            self._log_outage(str(error))
            return None
        if outcome is None:
            self._log_outage("the server ended the session")
        return outcome

    def _log_outage(self, cause: str) -> None:
        """Logs the start of an outage, and then only its 10th, 100th … failure, whose cause may be another by now."""
        self._failed_sessions += 1
        if self._failed_sessions == 1:
            log.warning("%s; reconnecting", cause, extra={progress.DETAIL: True})
            progress.events.info(progress.OutageBegan())
        elif str(self._failed_sessions).rstrip("0") == "1":  # a power of ten
            log.warning(
                "%s; still reconnecting, after %d attempts", cause, self._failed_sessions, extra={progress.DETAIL: True}
            )

    async def _connect_and_talk(self) -> str | None:
        """Runs one session from connecting to its end. Returns the outcome if the job has ended."""
        connection = await self._connect()
        try:
            link = Link(connection, await connection.session())
            await link.send(hello([*self.features, *self._optional_features, *self._protection.features]))
            heartbeats = asyncio.create_task(link.send_heartbeats(self._timing.heartbeat))
            try:
                return await self._read_messages(link)
            finally:
                heartbeats.cancel()
                self._link.clear()
                self._session_ended()
                await link.session.close()
        finally:
            await connection.close()

    async def _read_messages(self, link: Link) -> str | None:
        messages = aiter(link.session)
        welcomed = False
        async for message in messages:
            kind = message.WhichOneof("kind")
            if kind == "welcome":
                await self._welcome(link, message.welcome)
                welcomed = True
            elif kind == "refused":
                raise_refusal(message.refused)
            elif kind is None:
                pass  # a message of a later version, which may be ignored
            elif not welcomed:
                raise TransportError(f"the server sent {kind} before Welcome", retry=False)
            elif kind == "sum":
                await self._protection.take(link, message.sum)
            elif kind == "finished":
                finished = message.finished
                await self._finish(link, finished, messages)
                log.info("the job has ended: %s%s", finished.outcome, finished.reason and f" ({finished.reason})")
                return finished.outcome
            else:
                await self._handle(link, message)
        return None

    async def _welcome(self, link: Link, welcome: pb.Welcome) -> None:
        self._backoff.reset()
        self._failed_sessions = 0
        self._startup_ends = -math.inf
        self._check_terms(welcome)
        fault = self._protection.outdated(welcome)
        if fault:
            raise RefusedError(fault)
        await self._declare(link, welcome)
        link.features = frozenset(welcome.features)
        self._link.set(link)


def raise_refusal(refused: pb.Refused) -> None:
    name = pb.RefusalReason.Name(refused.reason) if refused.reason in pb.RefusalReason.values() else "REFUSED"
    text = f"the server rejected this client: {name}: {refused.message}"
    if refused.permanent:
        raise RefusedError(text)
    if refused.reason == pb.PAUSED:
        raise Paused(refused.message)
    if refused.reason == pb.COME_BACK:
        raise ComeBack(refused.seconds)
    raise TransportError(text, retry=True)
