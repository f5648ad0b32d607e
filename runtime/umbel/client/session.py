"""Keeps a silo's session with the server: dials, greets, takes tasks, and dials again until the job has ended.

`TaskRunner` does the work, which goes on while the connection is lost. An error that dialling again cannot solve ends
`Member.run` with an exception, whose text is one line to show.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass

from umbel.aggregation.query import BUFFER_VALUES
from umbel.client.eligibility.guard import EligibilityGuard
from umbel.client.eligibility.rest import Rest
from umbel.client.link import CurrentLink, Link
from umbel.client.messages import PROTOCOL_VERSIONS, declare, hello, layout, stored
from umbel.client.protection import Protection
from umbel.client.tasks import TaskRunner
from umbel.client.usercode.process import CodeFault
from umbel.client.usercode.remote import UserCode
from umbel.common.backoff import Backoff
from umbel.errors import UmbelError
from umbel.tensors import allocator
from umbel.tensors.layout import LayoutError
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import Connection, TransportError

log = logging.getLogger("umbel.client")

STORE_SECONDS = 60.0


class Refused(UmbelError):
    """The server refuses this client for good."""


class ComeBack(UmbelError):
    """The server does not need this device now. ``seconds``: how long it has to stay away."""

    def __init__(self, seconds: float) -> None:
        super().__init__(f"not needed now; back in {seconds:.0f} s")
        self.seconds = seconds


@dataclass(frozen=True, slots=True)
class Timing:
    """All times are in seconds. ``patience``: how long the user's code may take to stop when the job has ended.
    ``farewell``: how long to wait after Stored until the server ends the session. Closing at once could overtake that
    message."""

    heartbeat: float = 15.0
    first_retry: float = 0.5
    longest_retry: float = 30.0
    patience: float = 30.0
    farewell: float = 5.0

    def backoff(self) -> Backoff:
        return Backoff(self.first_retry, self.longest_retry, fixed=0.0)


class Member:
    """One silo's part in one job. ``connect`` dials the server. Without a ``guard`` the silo can always take part.
    Without ``rest`` a restart ends the time for which the server has sent it away."""

    def __init__(
        self,
        code: UserCode,
        connect: Callable[[], Awaitable[Connection]],
        timing: Timing | None = None,
        guard: EligibilityGuard | None = None,
        rest: Rest | None = None,
        protection: Protection | None = None,
    ) -> None:
        self._protection = protection or Protection()
        self._code = code
        self._connect = connect
        self._timing = timing or Timing()
        self._guard = guard
        self._rest = rest
        self._link = CurrentLink()
        self._tasks: TaskRunner | None = None
        self._backoff = self._timing.backoff()

    async def run(self) -> str:
        """Takes part until the job has ended. Returns the job's outcome, Complete or Failed.

        Raises Refused if the server refuses the client, CodeFault if the user's code cannot take part, and
        TransportError or LayoutError if a retry cannot help.
        """
        allocator.keep_freed()  # for the frames of transfers
        broken: asyncio.Future[str] = asyncio.get_running_loop().create_future()

        def break_off(fault: CodeFault) -> None:
            if not broken.done():
                broken.set_exception(fault)

        self._tasks = TaskRunner(self._code, self._link, self._timing.backoff, self._guard, break_off, self._protection)
        serving = asyncio.ensure_future(self._serve())
        try:
            done, _ = await asyncio.wait({serving, broken}, return_when=asyncio.FIRST_COMPLETED)
            return done.pop().result()
        finally:
            self._tasks.close()
            for future in (serving, broken):
                future.cancel()
            await asyncio.gather(serving, broken, return_exceptions=True)
            await self._code.close()

    async def _serve(self) -> str:
        await self._code.begin()
        if self._rest is not None and (pause := self._rest.seconds_left()):
            log.info("%s", ComeBack(pause))
            await asyncio.sleep(pause)
        while True:
            try:
                if (outcome := await self._run_session()) is not None:
                    return outcome
                pause = self._backoff.next()
            except ComeBack as told:
                log.info("%s", told)
                pause = told.seconds
                if self._rest is not None:
                    self._rest.begin(pause)
            await asyncio.sleep(pause)

    async def leave(self, seconds: float) -> None:
        """Sends the result of the current task before the process ends. Returns when that is done, the connection is
        lost, or ``seconds`` have passed."""
        log.info("told to end; the current work is sent first")
        if self._tasks is None:
            return
        leaving, down = asyncio.ensure_future(self._tasks.leave()), asyncio.ensure_future(self._link.until_lost())
        try:
            await asyncio.wait({leaving, down}, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        finally:
            leaving.cancel()
            down.cancel()

    async def _run_session(self) -> str | None:
        """Runs one session. Returns the job's outcome, or None to dial again. Raises errors that dialling again cannot
        solve."""
        try:
            outcome = await self._dial_and_talk()
        except TransportError as error:
            if not error.retry:
                raise
            log.warning("%s; dialling again", error)
            return None
        if outcome is None:
            log.warning("the server ended the session; dialling again")
        return outcome

    async def _dial_and_talk(self) -> str | None:
        """Runs one session from dialling to its end. Returns the outcome if the job has ended."""
        connection = await self._connect()
        try:
            link = Link(connection, await connection.session())
            await link.send(hello(self._protection.features))
            heartbeats = asyncio.create_task(link.send_heartbeats(self._timing.heartbeat))
            try:
                return await self._read_messages(link)
            finally:
                heartbeats.cancel()
                self._link.clear()
                await link.session.close()
        finally:
            await connection.close()

    async def _read_messages(self, link: Link) -> str | None:
        messages = aiter(link.session)
        async for message in messages:
            kind = message.WhichOneof("kind")
            if kind == "welcome":
                await self._welcome(link, message.welcome)
            elif kind == "refused":
                raise_refusal(message.refused)
            elif kind is None:
                pass  # a message of a later version, which may be ignored
            elif not self._code.joined:
                raise TransportError(f"the server sent {kind} before Welcome", retry=False)
            elif kind == "sum":
                await self._protection.take(link, message.sum)
            elif kind == "finished":
                return await self._finish(link, message.finished, messages)
            else:
                self._dispatch(message)
        return None

    def _dispatch(self, message: pb.ServerMessage) -> None:
        assert self._tasks is not None, "checked by the caller"
        match message.WhichOneof("kind"):
            case "task":
                self._tasks.begin(message.task)
            case "wrap_up":
                self._tasks.wrap_up(message.wrap_up)
            case "cancel":
                self._tasks.cancel(message.cancel)

    async def _welcome(self, link: Link, welcome: pb.Welcome) -> None:
        assert self._tasks is not None, "made when the member began"
        self._backoff.reset()
        if field := self._protection.disagreement(welcome):
            raise Refused(f"the server's job has another {field} than this silo has approved; nothing is sent")
        if fault := self._protection.outdated(welcome):
            raise Refused(fault)
        if not self._code.joined:
            await self._join(welcome)
        self._require_same(welcome)
        self._tasks.check_epoch(welcome.epoch)
        self._code.buffer_values = BUFFER_VALUES in welcome.features or self._protection.aggregation.needs_buffer_values
        self._protection.declares(self._code.examples)
        await link.send(declare(self._code.examples, self._code.receipt))
        link.features = frozenset(welcome.features)
        self._link.set(link)
        log.info("%s: connected, %d examples declared", welcome.job, self._code.examples)

    async def _join(self, welcome: pb.Welcome) -> None:
        """Joins the job at the first Welcome: prepares buffers and private parameters, and counts the examples. Raises
        Refused, and Fault."""
        if welcome.protocol_version not in PROTOCOL_VERSIONS:
            spoken = " and ".join(map(str, PROTOCOL_VERSIONS))
            raise Refused(
                f"the server speaks protocol version {welcome.protocol_version}, this client {spoken}; "
                "update the older one"
            )
        try:
            self._protection.join(welcome.job_uid)
            await self._code.join(welcome, self._protection.noise)
        except LayoutError as error:
            raise Refused(f"the server's layouts do not fit this client: {error}") from None

    def _require_same(self, welcome: pb.Welcome) -> None:
        """Raises Refused if the server now serves another job. Buffers and private parameters belong to the first
        one."""
        if welcome.job_uid != self._code.job_uid or layout(welcome.model_layout) != self._code.transfer.down:
            raise Refused("another job, or another model, runs at this address now; start the client anew")

    async def _finish(self, link: Link, finished: pb.Finished, messages: AsyncIterator[pb.ServerMessage]) -> str:
        """Stores the final model. After a TransportError the client dials again, and the server repeats Finished."""
        assert self._tasks is not None, "made when the member began"
        self._tasks.drop()
        try:
            async with asyncio.timeout(self._timing.patience):
                await self._code.idle()
        except TimeoutError:
            log.warning("the client's code did not stop when the job ended; a new process stores the final model")
            self._code.kill()
            await self._code.idle()
        if finished.has_model:
            listening = asyncio.ensure_future(_until_ended(messages))
            fetching = asyncio.ensure_future(self._tasks.fetch(link, finished.model_version, finished.model_digest))
            try:
                await asyncio.wait({listening, fetching}, return_when=asyncio.FIRST_COMPLETED)
                if not fetching.done():  # the server waits only for members that have a session
                    listening.result()
                    raise TransportError("the server ended the session", retry=True)
                fetching.result()
                await self._store(link, finished)
                await asyncio.wait({listening}, timeout=self._timing.farewell)
            finally:
                listening.cancel()
                fetching.cancel()
                await asyncio.gather(listening, fetching, return_exceptions=True)
        log.info("the job has ended: %s%s", finished.outcome, f" ({finished.reason})" if finished.reason else "")
        return finished.outcome

    async def _store(self, link: Link, finished: pb.Finished) -> None:
        """Stores the received model and says so. The server is not kept waiting for a slow `finished` of the user's."""
        storing = asyncio.ensure_future(self._code.finish(finished))
        try:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(asyncio.shield(storing), STORE_SECONDS)
            with contextlib.suppress(TransportError):  # the server may be gone
                await link.send(stored())
            log.info("the final model is in %s", await storing)
        finally:
            storing.cancel()


async def _until_ended(messages: AsyncIterator[pb.ServerMessage]) -> None:
    """Keeps the session alive. Raises TransportError if it breaks, which it does sooner than a download."""
    async for _ in messages:
        pass


def raise_refusal(refused: pb.Refused) -> None:
    name = pb.RefusalReason.Name(refused.reason) if refused.reason in pb.RefusalReason.values() else "REFUSED"
    text = f"the server refused this client: {name}: {refused.message}"
    if refused.permanent:
        raise Refused(text)
    if refused.reason == pb.COME_BACK:
        raise ComeBack(refused.seconds)
    raise TransportError(text, retry=True)
