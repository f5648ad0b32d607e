"""The session of one silo with the server, from its first message to its end.

The client says Hello and is welcomed or refused. Then it declares its number of examples, and joins the job. From then
on the server sends it tasks, and the client may decline a task, declare other numbers, and report that it has stored
the final model.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator

from umbel.aggregation.query import ALGORITHMS, BUFFER_VALUES
from umbel.aggregation.single_updates import SingleUpdateStrategy
from umbel.algorithms.algorithm import Algorithm
from umbel.job import FederatedJob
from umbel.manifest.fields.config import Settings
from umbel.masking.server_side import aggregation_of
from umbel.rounds import events as ev
from umbel.server import messages
from umbel.server.engine_driver import EngineDriver
from umbel.server.handlers.join_limit import JoinLimit
from umbel.server.handlers.sessions import Channel, Sessions
from umbel.server.telemetry.traffic import Traffic
from umbel.tensors import codecs
from umbel.tensors.layout import HALF_PRECISION, Layout
from umbel.wire import umbel_pb2 as pb
from umbel.wire import zstd

HELLO_SECONDS = 10.0
DECLARE_SECONDS = 600.0  # to count its examples, a client may have to open a large data set


class MemberSession:
    """The server's end of one silo's session.

    ``layouts``: the model's layout and an update's. Reasons are names of the protocol's RefusalReason.
    """

    __slots__ = (
        "_driver",
        "_features",
        "_job",
        "_join_limit",
        "_layouts",
        "_sessions",
        "_settings",
        "_silo",
        "_traffic",
        "_uid",
    )

    def __init__(
        self,
        silo: str,
        *,
        job: FederatedJob,
        uid: str,
        settings: Settings,
        driver: EngineDriver,
        sessions: Sessions,
        traffic: Traffic,
        layouts: tuple[Layout, Layout],
        join_limit: JoinLimit | None = None,
    ) -> None:
        self._silo = silo
        self._job = job
        self._uid = uid
        self._settings = settings
        self._driver = driver
        self._sessions = sessions
        self._traffic = traffic
        self._layouts = layouts
        self._join_limit = join_limit
        self._features: tuple[str, ...] = ()

    async def run(self, inbound: AsyncIterator[pb.ClientMessage]) -> AsyncGenerator[pb.ServerMessage, None]:
        """Yields the messages for the client until the session ends."""
        version = await self._greet(inbound)
        if version is None:  # nothing has come: the client may reconnect
            return
        if isinstance(version, str):
            yield self._refuse(version)
            return
        if self._join_limit is not None and not self._join_limit.admit() and not self._is_awaited():
            yield self._refuse("COME_BACK", self._join_limit.send_away())
            return
        yield self._welcome(version)
        channel = self._sessions.open(self._silo, model_codec=self._driver.model.agree(self._features))
        listening = asyncio.create_task(self._listen(channel, inbound), name="member")
        try:
            async for message in channel:
                yield message
        finally:
            listening.cancel()
            self._sessions.close(channel)
            self._driver.feed(ev.Left(self._silo, channel.number))

    def _refuse(self, reason: str, seconds: float = 0.0) -> pb.ServerMessage:
        self._traffic.joins["refused"] += 1
        return pb.ServerMessage(refused=messages.refused(reason, seconds))

    def _is_awaited(self) -> bool:
        """Whether the open round waits for this member's update. It has only lost its connection then."""
        engine, view = self._driver.engine, self._driver.view()
        return engine.check_upload(self._silo, engine.epoch, view.round, view.attempt) is None

    def _welcome(self, version: int) -> pb.ServerMessage:
        epoch, strategy = self._driver.engine.epoch, self._driver.strategy
        config = self._settings.of(self._silo)
        message = messages.welcome(
            version, self._job, self._uid, epoch, config, self._layouts, strategy.scalars, self._features
        )
        if any(tensor.buffer for tensor in self._layouts[0].tensors):
            message.welcome.weight = (self._job.spec.strategy.weights or {}).get(self._silo, int(strategy.uniform))
            message.welcome.single_updates = isinstance(strategy, SingleUpdateStrategy)
            message.welcome.features.append(BUFFER_VALUES)
        if isinstance(strategy, Algorithm):
            message.welcome.algorithm.CopyFrom(messages.algorithm(self._job.spec.strategy.name, strategy))
            message.welcome.max_upload_bytes = self._driver.coordinator.model.query.reply.nbytes
        aggregation_of(self._job).complete_welcome(message.welcome, self._driver.coordinator.model)
        if message.welcome.update_codec in zstd.COMPRESSIBLE:
            message.welcome.features.append(zstd.FEATURE)
        return message

    async def _greet(self, inbound: AsyncIterator[pb.ClientMessage]) -> int | str | None:
        """Returns the protocol version that both sides speak, or the reason to refuse the client; None if it said
        nothing."""
        # Read Hello first. A client that is still writing when the stream ends does not get the refusal.
        first = await _next(inbound, HELLO_SECONDS)
        if not self._driver.engine.members_known:
            return "NOT_READY"
        if not self._driver.engine.is_member(self._silo):
            return "NOT_A_MEMBER"
        if first is None:
            return None
        if first.WhichOneof("kind") != "hello":
            return "PROTOCOL_ERROR"
        if self._layouts[0].half_precision and HALF_PRECISION not in first.hello.features:
            return "HALF_PRECISION"
        if isinstance(self._driver.strategy, Algorithm) and ALGORITHMS not in first.hello.features:
            return "ALGORITHM"
        if not messages.features_needed(self._job).issubset(first.hello.features):
            return "PROTECTION"
        if refusal := aggregation_of(self._job).refusal(first.hello.features, self._driver.coordinator.model):
            return refusal
        self._features = tuple(
            feature for feature in (codecs.ENCODED_MODELS, codecs.INT8_TENSORS) if feature in first.hello.features
        )
        return messages.common_version(first.hello.protocol_versions) or "NO_COMMON_VERSION"

    async def _listen(self, channel: Channel, inbound: AsyncIterator[pb.ClientMessage]) -> None:
        """Handle the client's messages. When it leaves or breaks the protocol, the session ends."""
        try:
            patience = max(DECLARE_SECONDS, self._job.spec.rounds.timeout_seconds)
            message = await _next(inbound, patience, skip="heartbeat")
            if message is None:
                return
            refusal = self._declare(channel, message, joining=True)
            del message  # it would stay in memory until the next one comes
            while refusal is None and (message := await anext(inbound, None)) is not None:
                refusal = self._handle(channel, message)
            if refusal is not None:
                self._traffic.joins["refused"] += 1
                channel.end(messages.refused(refusal))
        finally:
            channel.end()

    def _declare(self, channel: Channel, message: pb.ClientMessage, *, joining: bool) -> str | None:
        """Returns the reason to end the session, or None."""
        if message.WhichOneof("kind") != "declare":
            return "PROTOCOL_ERROR"
        examples = message.declare.num_examples
        if not 1 <= examples <= self._job.spec.limits.max_examples:
            return "BAD_EXAMPLE_COUNT"
        if joining:
            self._traffic.joins["accepted"] += 1
            self._driver.join(channel, examples, message.declare.receipt)
        else:
            self._driver.feed(ev.Declared(channel.silo, channel.number, examples))
        return None

    def _handle(self, channel: Channel, message: pb.ClientMessage) -> str | None:
        """Returns the reason to end the session, or None."""
        match message.WhichOneof("kind"):
            case "declare":
                return self._declare(channel, message, joining=False)
            case "decline":
                decline = message.decline
                reason = (
                    pb.DeclineReason.Name(decline.reason)
                    if decline.reason in pb.DeclineReason.values()
                    else "UNSPECIFIED"
                )
                evaluation = decline.phase == pb.EVALUATE
                self._driver.feed(ev.Declined(channel.silo, decline.round, decline.attempt, evaluation, reason))
            case "stored":
                self._sessions.stored(channel)
            case "sum":
                return None if self._driver.take_step(channel.silo, message.sum) else "PROTOCOL_ERROR"
            case "heartbeat":
                pass
            case _:
                return "PROTOCOL_ERROR"
        return None


async def _next(inbound: AsyncIterator[pb.ClientMessage], seconds: float, skip: str = "") -> pb.ClientMessage | None:
    """Returns the next message that is not of kind ``skip``; None if the client has left or took too long."""
    with contextlib.suppress(TimeoutError, StopAsyncIteration):
        async with asyncio.timeout(seconds):
            while (message := await anext(inbound)).WhichOneof("kind") == skip:
                pass
            return message
    return None
