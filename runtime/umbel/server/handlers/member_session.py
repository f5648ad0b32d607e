"""The session of one silo with the server, from its first message to its end.

The client says Hello and is welcomed or refused. Then it sends Declare, and joins the job. From then on, both sides
send messages until one of them ends the session. This course is the same for training and for programs. Their
subclasses, `TrainingSession` and `QuestionSession`, say what a Welcome holds and what the later messages mean.
"""

import asyncio
import contextlib
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Protocol

from umbel.common.contracts.failure_report import Failure
from umbel.common.contracts.protocol_features import BY_SILO, JOB_UID_ONLY
from umbel.job import FederatedJob
from umbel.server import messages
from umbel.server.handlers.member_check import Members
from umbel.server.members.sessions import Channel, Sessions
from umbel.server.telemetry.traffic import Traffic
from umbel.wire import failures
from umbel.wire import umbel_pb2 as pb

HELLO_SECONDS = 10.0
DECLARE_SECONDS = 600.0  # to count its examples, a client may have to open a large dataset


class MemberList(Members, Protocol):
    """The members of a job. On Kubernetes, they are unknown until the operator has sent them."""

    @property
    def members_known(self) -> bool: ...


class MemberSession(ABC):
    """The server's end of one silo's session. Reasons are names of the protocol's RefusalReason."""

    __slots__ = ("_job", "_members", "_sessions", "_silo", "_traffic")  # a pool has many thousands of sessions
    _uid: str  # the job's, which a subclass sets

    def __init__(self, silo: str, job: FederatedJob, members: MemberList, sessions: Sessions, traffic: Traffic) -> None:
        self._silo = silo
        self._job = job
        self._members = members
        self._sessions = sessions
        self._traffic = traffic

    @abstractmethod
    def _check_hello(self, hello: pb.Hello) -> str | None:
        """Returns the reason to refuse a client that lacks a feature or an approval which this job needs, or None."""

    def _note_features(self, hello: pb.Hello) -> None:  # noqa: B027 - a program's session has none
        """Keeps those of the client's optional features that change what the server sends it."""

    def _delay(self) -> float | None:
        """Returns the seconds after which the client should come back, or None if it may join now."""
        return None

    @abstractmethod
    def _welcome(self, version: int) -> pb.ServerMessage: ...

    def _open(self) -> Channel:
        return self._sessions.open(self._silo)

    @abstractmethod
    def _join(self, channel: Channel, declare: pb.Declare) -> str | None:
        """Takes the first Declare. Returns the reason to end the session, or None."""

    @abstractmethod
    def _handle(self, channel: Channel, message: pb.ClientMessage) -> str | None:
        """Takes a later message other than a heartbeat. Returns the reason to end the session, or None."""

    @abstractmethod
    def _leave(self, channel: Channel) -> None:
        """Notes that the session has ended."""

    def _seconds_to_declare(self) -> float:
        return max(DECLARE_SECONDS, self._job.spec.rounds.timeout_seconds)

    def _gave_up(self, failure: Failure) -> None:
        self._sessions.silos.gave_up(self._silo, failure)

    async def run(self, inbound: AsyncIterator[pb.ClientMessage]) -> AsyncGenerator[pb.ServerMessage]:
        """Yields the messages for the client until the session ends."""
        version = await self._greet(inbound)
        if version is None:  # nothing has come, and the client may reconnect; or it has given up
            return
        if isinstance(version, pb.Welcome):
            yield pb.ServerMessage(welcome=version)
            return
        if isinstance(version, pb.Refused):
            yield self._refuse(version)
            return
        delay = self._delay()
        if delay is not None:
            yield self._refuse(messages.refused("COME_BACK", delay))
            return
        yield self._welcome(version)
        channel = self._open()
        listening = asyncio.create_task(self._listen(channel, inbound), name="member")
        try:
            async for message in channel:
                yield message
        finally:
            listening.cancel()
            self._sessions.close(channel)
            self._leave(channel)

    def _refuse(self, refusal: pb.Refused) -> pb.ServerMessage:
        self._traffic.joins["refused"] += 1
        return pb.ServerMessage(refused=refusal)

    async def _greet(self, inbound: AsyncIterator[pb.ClientMessage]) -> int | pb.Refused | pb.Welcome | None:
        """Returns the protocol version that both sides speak, or the refusal of the client; None if it said
        nothing, or only why it gives up. A client that only asks for the job's uid gets a Welcome with just that."""
        # Read Hello first. A client that is still writing when the stream ends does not get the refusal.
        first = await _next(inbound, HELLO_SECONDS)
        if not self._members.members_known:
            return messages.refused("NOT_READY")
        if not self._members.is_member(self._silo):
            return messages.refused("NOT_A_MEMBER")
        if first is None:
            return None
        if first.WhichOneof("kind") != "hello":
            return messages.refused("PROTOCOL_ERROR")
        if refusal := messages.refuse_old_client(first.hello):
            return refusal
        failure = failures.from_message(first.hello.failure)
        if failure:
            self._gave_up(failure)
            return None
        if JOB_UID_ONLY in first.hello.features:
            return pb.Welcome(job_uid=self._uid)
        reason = self._check_hello(first.hello)
        if reason:
            return messages.refused(reason)
        self._note_features(first.hello)
        return messages.common_version(first.hello.protocol_versions) or messages.refused("NO_COMMON_VERSION")

    def _unapproved(self, hello: pb.Hello) -> str | None:
        """Returns the reason to refuse a client that has not approved the job's terms, or None.

        A silo that has not consented to results by silo must not be in a pooled value either: subtracting the other
        silos' results from it would reveal its own.
        """
        if not messages.features_needed(self._job).issubset(hello.features):
            return "PROTECTION"
        return "BY_SILO" if self._job.spec.results.by_silo and BY_SILO not in hello.features else None

    async def _listen(self, channel: Channel, inbound: AsyncIterator[pb.ClientMessage]) -> None:
        """Handles the client's messages. When it leaves or breaks the protocol, the session ends."""
        try:
            message = await _next(inbound, self._seconds_to_declare(), skip="heartbeat")
            if message is None:
                return
            refusal = self._join(channel, message.declare) if message.HasField("declare") else "PROTOCOL_ERROR"
            if refusal is None:
                self._sessions.silos.joined(channel.silo, channel.number)
                self._sessions.silos.note_gpu(channel.silo, is_missing=message.declare.lacks_gpu)
            del message  # it would stay in memory until the next one comes
            while refusal is None and (message := await anext(inbound, None)) is not None:
                refusal = None if message.HasField("heartbeat") else self._handle(channel, message)
            if refusal is not None:
                self._traffic.joins["refused"] += 1
                channel.end(messages.refused(refusal))
        finally:
            channel.end()


async def _next(inbound: AsyncIterator[pb.ClientMessage], seconds: float, skip: str = "") -> pb.ClientMessage | None:
    """Returns the next message that is not of kind ``skip``; None if the client has left or took too long."""
    with contextlib.suppress(TimeoutError, StopAsyncIteration):
        async with asyncio.timeout(seconds):
            while (message := await anext(inbound)).WhichOneof("kind") == skip:
                pass
            return message
    return None
