"""What a check needs: the server that it plays, the client's process, and waiting with a limit."""

import asyncio
import contextlib
import os
import signal
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.checks import examine
from umbel.aggregation.strategy import Strategy
from umbel.common.contracts import job_states
from umbel.conformance.played_server import PlayedServer, PlayedSession, ReceivedUpdate
from umbel.errors import UmbelError
from umbel.job import FederatedJob
from umbel.rounds import actions as do
from umbel.rounds.reasons import ALL_ROUNDS_COMMITTED
from umbel.server import messages
from umbel.tensors import codecs
from umbel.tensors.layout import FLOATS, Layout
from umbel.wire import frames
from umbel.wire import umbel_pb2 as pb

UID = "conformance"
GRACE_SECONDS = 5.0
FAR = 10.0  # how many updates the model of `far_model` is away from the first one
QUIET_SECONDS = 5.0  # a client that has to stay away must not connect for this long
ACCEPTED, AGAIN, CLOSED = (pb.Ack(code=code) for code in (pb.ACCEPTED, pb.TRY_AGAIN, pb.ROUND_CLOSED))


class ClientFault(UmbelError):
    """The client does something wrong. The text says what."""


class NotImplementedByClient(ClientFault):
    """The client has declined a task that it cannot do. Only some checks allow that."""


@dataclass(frozen=True)
class Subject:
    """The job that all checks use, with its initial model."""

    job: FederatedJob
    strategy: Strategy
    down: Layout
    up: Layout
    model: NDArray[np.uint8]
    config: Mapping[str, object]


class Scenario:
    """One run of a check: the server that the check plays, and the client's process.

    ``patience`` is the number of seconds that a training may take, and ``output`` the file with the client's output.
    The check sets ``note`` to what it could not test, or to the optional behavior that the client lacks.
    ``start`` starts another process of the client, with the same command and files.
    """

    def __init__(
        self,
        subject: Subject,
        server: PlayedServer,
        process: asyncio.subprocess.Process,
        *,
        patience: float,
        output: Path,
        start: Callable[[], Awaitable[asyncio.subprocess.Process]],
    ) -> None:
        self.server = server
        self.process = process
        self.patience = patience
        self.note = ""
        self.in_pool = subject.job.spec.pool is not None
        self._subject = subject
        self._output = output
        self._start = start

    async def restart(self) -> None:
        """Kills the client without warning, and starts it again."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        await self.process.wait()
        self.process = await self._start()

    async def within[Value](self, awaited: Awaitable[Value], what: str, seconds: float | None = None) -> Value:
        """Awaits a result with a timeout.

        Args:
            what: The awaited event, for the error message.

        Raises:
            ClientFault: The timeout expires, or the client's process ends first.
        """
        wanted = asyncio.ensure_future(awaited)
        ended = asyncio.ensure_future(self.process.wait())
        limit = self.patience if seconds is None else seconds
        done, _ = await asyncio.wait([wanted, ended], timeout=limit, return_when=asyncio.FIRST_COMPLETED)
        ended.cancel()
        if wanted in done:
            return wanted.result()
        wanted.cancel()
        if done:
            raise ClientFault(
                f"its process exited with code {self.process.returncode} before {what}: {self.last_line()}"
            )
        details = [f"the server rejected a request, because {self.server.refused[-1]}"] if self.server.refused else []
        details.append(f"its last output: {self.last_line()}")
        raise ClientFault(f"{what} did not arrive within {limit:g} s; {'; '.join(details)}")

    async def happens(self, awaited: Awaitable[object], seconds: float) -> bool:
        """Whether it happens in this time, and before the client's process ends."""
        try:
            await self.within(awaited, "it", seconds)
        except ClientFault:
            return False
        return True

    async def nobody_comes(self, fault: str) -> None:
        if await self.happens(self.server.sessions.get(), QUIET_SECONDS):
            raise ClientFault(fault)

    def last_line(self) -> str:
        lines = self._output.read_text("utf-8", "replace").strip().splitlines()
        return lines[-1] if lines else "it printed nothing"

    async def session(self, seconds: float = 60.0) -> PlayedSession:
        return await self.within(self.server.sessions.get(), "a session", seconds)

    async def message(self, session: PlayedSession, kind: str, seconds: float = 60.0) -> pb.ClientMessage:
        """Returns the next message, which has to be of this kind."""
        joining = kind in ("hello", "declare")
        awaited = session.messages.get() if joining else self.news(session)
        message = await self.within(awaited, f"{kind} on the session", seconds)
        if message is None:
            raise ClientFault(f"it ended the session instead of sending {kind}")
        actual_kind = message.WhichOneof("kind")
        if actual_kind is None:
            raise ClientFault(f"it sent bytes on the session that are not a ClientMessage with {kind}")
        if actual_kind != kind:
            raise ClientFault(f"it sent {actual_kind} on the session instead of {kind}")
        return message

    async def news(self, session: PlayedSession, late: int = 0) -> pb.ClientMessage | None:
        """Returns a joined client's next message. Skips Declare, which the client may send again at any time.

        Args:
            late: A round that the client may decline. That message is skipped too.
        """
        while (message := await session.messages.get()) is not None:
            if message.WhichOneof("kind") != "declare" and not (late and message.decline.round == late):
                break
        return message

    async def greeted(self) -> PlayedSession:
        """Wait for a session and its Hello."""
        session = await self.session()
        await self.message(session, "hello")
        return session

    async def join(self, epoch: int = 1) -> PlayedSession:
        """Wait for a session, and let the client join."""
        session = await self.session()
        hello = (await self.message(session, "hello")).hello
        await self.welcome(session, hello, epoch=epoch)
        return session

    async def welcome(
        self,
        session: PlayedSession,
        hello: pb.Hello,
        *,
        epoch: int = 1,
        noise_json: str | None = None,
        rest_seconds: float = 0.0,
    ) -> pb.Declare:
        """Answers Hello, and returns the client's Declare. For the options, see `send_welcome`."""
        self.send_welcome(session, hello, epoch=epoch, noise_json=noise_json, rest_seconds=rest_seconds)
        declare = (await self.message(session, "declare", seconds=600)).declare
        if not 1 <= declare.num_examples <= self._subject.job.spec.limits.max_examples:
            raise ClientFault(f"num_examples in Declare is {declare.num_examples}")
        return declare

    def send_welcome(
        self,
        session: PlayedSession,
        hello: pb.Hello,
        *,
        epoch: int = 1,
        noise_json: str | None = None,
        rest_seconds: float = 0.0,
        uid: str | None = None,
    ) -> None:
        """Answers Hello.

        Args:
            uid: Replaces the job's uid. The server takes no requests for that job.
            noise_json: Replaces the job's differential privacy.
            rest_seconds: Replaces ``pool.restSeconds``, which would keep a device away for the rest of a check.
        """
        subject = self._subject
        version = messages.common_version(hello.protocol_versions)
        if version is None:
            raise ClientFault(f"protocol_versions in Hello is {list(hello.protocol_versions)}, without 1")
        message = messages.welcome(
            version,
            subject.job,
            uid=uid or UID,
            epoch=epoch,
            config=subject.config,
            layouts=(subject.down, subject.up),
            scalars=subject.strategy.scalars,
            features=hello.features,
        )
        message.welcome.rest_seconds = rest_seconds
        if noise_json is not None:
            message.welcome.noise_json = noise_json
        session.send(message)

    def give(
        self,
        session: PlayedSession,
        round: int,
        *,
        evaluation: bool = False,
        epoch: int = 1,
        seconds: float = 0.0,
        mu: float | None = None,
    ) -> None:
        """Sends a task to the client.

        Args:
            seconds: The time until the deadline. By default the deadline is far away.
            mu: Makes it a FedProx task with this parameter.
        """
        subject = self._subject
        seconds_left = seconds or 10 * self.patience
        action = do.SendTask(
            silo="",
            session=0,
            round=round,
            attempt=1,
            evaluation=evaluation,
            seconds_left=seconds_left,
            grace_seconds=min(GRACE_SECONDS, seconds_left / 2),
        )
        message = messages.task(action, subject.job, epoch, subject.strategy, self.server.model.digest.hex())
        if mu is not None:
            message.task.strategy = "FedProx"
            message.task.strategy_parameters["mu"] = mu
        session.send(message)

    def wrap_up(self, session: PlayedSession, round: int) -> None:
        session.send(
            messages.wrap_up(do.SendWrapUp(silo="", session=0, round=round, attempt=1, seconds_left=GRACE_SECONDS))
        )

    def cancel(self, session: PlayedSession, round: int) -> None:
        session.send(messages.cancel(do.SendCancel(silo="", session=0, round=round, attempt=1, evaluation=False)))

    async def round(self, session: PlayedSession, round: int, *, late: int = 0) -> None:
        """Sends a task, and accepts its update.

        Args:
            late: See ``update``.
        """
        self.give(session, round)
        (await self.update(session, round, late=late)).answer.set_result(ACCEPTED)

    def finished(self) -> pb.ServerMessage:
        return messages.finished(
            job_states.COMPLETE, ALL_ROUNDS_COMMITTED, version=1, digest=self.server.model.digest.hex()
        )

    def far_model(self, update: ReceivedUpdate) -> NDArray[np.uint8]:
        """Returns a model that is not zero, and from which a client has much to learn: the first one moved against the
        direction of this update."""
        subject = self._subject
        model = self._subject.model.copy()
        change = subject.up.views(self._decoded(update))
        for tensor in subject.down.tensors:
            if tensor.dtype in FLOATS and not tensor.buffer:
                view: Any = subject.down.views(model)[tensor.name]
                view -= (change[tensor.name].astype(float) * FAR).astype(tensor.dtype)
        return model

    def serve(self, model: NDArray[np.uint8]) -> None:
        self.server.model = frames.broadcast(0, model)

    def is_near(self, update: ReceivedUpdate, model: NDArray[np.uint8]) -> bool:
        """Whether the update differs from the model by less than half of it."""
        subject = self._subject
        change = subject.up.views(self._decoded(update))
        received = subject.down.views(model)
        names = [tensor.name for tensor in subject.down.tensors if tensor.dtype in FLOATS and not tensor.buffer]
        flat = [np.concatenate([np.ravel(of_all[n]).astype(float) for n in names]) for of_all in (change, received)]
        return bool(np.linalg.norm(flat[0] - flat[1]) < np.linalg.norm(flat[1]) / 2)

    async def update(self, session: PlayedSession, round: int, *, epoch: int = 1, late: int = 0) -> ReceivedUpdate:
        """Waits for a round's update, and validates it as a server would.

        Args:
            late: Another round, whose update may still arrive and is then rejected.
        """
        declined = asyncio.ensure_future(self.news(session, late))
        try:
            while True:
                update = await self._next_update(declined, round)
                if not late or update.header.round != late:
                    self._check(update, round, epoch)
                    return update
                update.answer.set_result(CLOSED)
        finally:
            declined.cancel()

    async def _next_update(self, declined: asyncio.Future[pb.ClientMessage | None], round: int) -> ReceivedUpdate:
        arrived = asyncio.ensure_future(self.server.updates.get())
        try:
            either: list[asyncio.Future[Any]] = [declined, arrived]
            first = asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            await self.within(first, f"the update of round {round}")
            if arrived.done():
                return arrived.result()
            message = declined.result()
            kind = (
                NotImplementedByClient if message and message.decline.reason == pb.DECLINE_UNSUPPORTED else ClientFault
            )
            raise kind(f"it sent {message.WhichOneof('kind') if message else 'nothing'} instead of an update")
        finally:
            arrived.cancel()

    def _check(self, update: ReceivedUpdate, round: int, epoch: int) -> None:
        if update.fault:
            raise ClientFault(f"the upload cannot be read: {update.fault}")
        header = update.header
        up = self._subject.up
        token = (header.epoch, header.round, header.attempt)
        if token != (epoch, round, 1):
            raise ClientFault(f"(epoch, round, attempt) of the update is {token}, and of the task {(epoch, round, 1)}")
        if header.codec not in codecs.accepted(codecs.named(self._subject.job.spec.compression.updates)):
            raise ClientFault(f"the update's codec is {header.codec!r}, which Welcome does not allow")
        length = codecs.encoded_length(header.codec, up)
        if header.length != length or len(update.data) != length:
            raise ClientFault(
                f"the update has {len(update.data)} bytes, its header says {header.length}; expected {length}"
            )
        if not update.whole:
            raise ClientFault("the digest in the update's commit does not match its data")
        if header.steps_planned and header.steps_done > header.steps_planned:
            raise ClientFault(f"steps_done is {header.steps_done}, more than steps_planned ({header.steps_planned})")
        missing = self._subject.strategy.scalars - set(header.scalars)
        if missing:
            raise ClientFault(f"the update has no scalar {sorted(missing)[0]!r}, which the strategy needs")
        examined = examine(self._decoded(update), up, self._subject.job.spec.limits.max_abs)
        if examined.fault is not None:
            raise ClientFault(f"a value of the update is wrong: {examined.fault}")
        if not examined.norm:
            raise ClientFault("the update is zero; it must be the trained model minus the received one")

    def _decoded(self, update: ReceivedUpdate) -> NDArray[np.uint8]:
        up = self._subject.up
        buffer = up.empty()
        buffer[up.nbytes - len(update.data) :] = np.frombuffer(update.data, np.uint8)
        if update.header.codec:
            codecs.decode(update.header.codec, up, buffer)
        return buffer
