"""A server in memory for tests of the client. The test plays the server's part and reads what the client sends."""

import asyncio
import socket
import threading
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import numpy as np
import xxhash

from umbel import Client, Evaluation, Update, buffer
from umbel.client.channel.memory import Shared
from umbel.client.channel.process import Process, Start
from umbel.client.channel.requests import ClientSetup
from umbel.client.connection.member import Timing
from umbel.client.connection.training_member import TrainingMember
from umbel.client.eligibility.guard import EligibilityGuard
from umbel.client.usercode.request_loop import serve
from umbel.client.work.user_code import UserCode
from umbel.common.processes.child import StartedProcess
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import TransportError

ACCEPTED = pb.Ack(code=pb.ACCEPTED)
CLOSED = pb.Ack(code=pb.ROUND_CLOSED)
AGAIN = pb.Ack(code=pb.TRY_AGAIN)
EAGER = Timing(first_retry=0.0, longest_retry=0.0)
BROKEN = TransportError("the network is gone", retry=True)


def wire_layout(layout: Layout) -> pb.Layout:
    return pb.Layout(
        tensors=[
            pb.Tensor(name=t.name, dtype=t.dtype, shape=t.shape, offset=t.offset, buffer=t.buffer)
            for t in layout.tensors
        ]
    )


class FakeServer:
    """Has a model and all sessions that were opened, the newest last."""

    def __init__(self, model: dict[str, np.ndarray], local: tuple[str, ...] = (), config: str = "{}") -> None:
        self.down = Layout.of(model)
        self.up = self.down.update_layout()
        self.model = self.down.empty()
        self.down.pack(model, self.model)
        self.local, self.config = local, config
        self.epoch = 1
        self.features: list[str] = []
        self.algorithm: pb.Algorithm | None = None
        self.sessions: asyncio.Queue[FakeSession] = asyncio.Queue()
        self.updates: asyncio.Queue[tuple[pb.UpdateHeader, dict[str, np.ndarray]]] = asyncio.Queue()
        self.evaluations: asyncio.Queue[pb.Evaluation] = asyncio.Queue()
        self.answers: list[pb.Ack | TransportError] = []  # to uploads, in order; then ACCEPTED
        self.answering = asyncio.Event()  # while it is cleared, answers to uploads wait
        self.answering.set()
        self.loses_answers = False  # an update arrives, and the connection breaks before its answer
        self.receipts: dict[int, int] = {}  # of each round's last accepted update
        self.fetches = 0
        self.sent = bytearray()  # every byte of every upload and control message
        self.dial_faults: list[TransportError] = []

    async def connect(self) -> FakeConnection:
        if self.dial_faults:
            raise self.dial_faults.pop(0)
        return FakeConnection(self)

    @property
    def digest(self) -> str:
        return xxhash.xxh3_128(self.model).hexdigest()

    def welcome(self) -> pb.ServerMessage:
        return pb.ServerMessage(
            welcome=pb.Welcome(
                protocol_version=1,
                features=self.features,
                job="default/job",
                job_uid="uid",
                epoch=self.epoch,
                seed=7,
                config_json=self.config,
                local_parameters=self.local,
                model_layout=wire_layout(self.down),
                update_layout=wire_layout(self.up),
                algorithm=self.algorithm,
            )
        )

    def committed(self, version: int) -> pb.Committed:
        round_ = max((it for it in self.receipts if it <= version), default=0)
        return pb.Committed(receipt=self.receipts.get(round_, 0), round=round_)

    def task(self, round_: int, *, phase: int = pb.TRAIN, attempt: int = 1, **more: object) -> pb.ServerMessage:
        fields = {"seconds_left": 3600.0, "grace_seconds": 1.0, "accepts_partial": True, "strategy": "FedAvg"} | more
        fields.setdefault("committed", self.committed(round_ - (phase == pb.TRAIN)))
        return pb.ServerMessage(
            task=pb.Task(
                phase=phase,
                round=round_,
                attempt=attempt,
                epoch=self.epoch,
                model_version=round_ - 1,
                model_digest=self.digest,
                **fields,
            )
        )

    def finished(self) -> pb.ServerMessage:
        return pb.ServerMessage(
            finished=pb.Finished(
                outcome="Complete",
                has_model=True,
                model_version=9,
                model_digest=self.digest,
                committed=self.committed(9),
            )
        )

    async def joined(self) -> FakeSession:
        """Returns the next session, after Hello, Welcome and Declare."""
        session = await self.sessions.get()
        assert (await session.heard()).WhichOneof("kind") == "hello"
        session.say(self.welcome())
        session.declared = (await session.heard()).declare.num_examples
        return session


class FakeSession:
    def __init__(self, server: FakeServer) -> None:
        self._server = server
        self._to_client: asyncio.Queue[pb.ServerMessage | TransportError | None] = asyncio.Queue()
        self._from_client: asyncio.Queue[pb.ClientMessage] = asyncio.Queue()
        self.declared = 0
        self.broken = False

    def say(self, message: pb.ServerMessage) -> None:
        self._to_client.put_nowait(message)

    def break_off(self) -> None:
        self.broken = True
        self._to_client.put_nowait(BROKEN)

    def end(self) -> None:
        self._to_client.put_nowait(None)

    async def heard(self) -> pb.ClientMessage:
        return await self._from_client.get()

    @property
    def silent(self) -> bool:
        """Whether the client has sent nothing that the test has not read."""
        return self._from_client.empty()

    # ---- umbel.wire.transport.Session

    async def send(self, message: pb.ClientMessage) -> None:
        if self.broken:
            raise BROKEN
        self._server.sent += message.SerializeToString()
        self._from_client.put_nowait(message)

    async def __aiter__(self) -> AsyncIterator[pb.ServerMessage]:
        while (message := await self._to_client.get()) is not None:
            if isinstance(message, TransportError):
                raise message
            yield message

    async def close(self) -> None:
        self.broken = True


class FakeConnection:
    """`umbel.wire.transport.Connection`."""

    def __init__(self, server: FakeServer) -> None:
        self._server = server

    async def session(self) -> FakeSession:
        session = self._session = FakeSession(self._server)
        self._server.sessions.put_nowait(session)
        return session

    async def get_model(self, request: pb.GetModelRequest, into: np.ndarray) -> bytes:
        self._server.fetches += 1
        into[:] = self._server.model
        return bytes.fromhex(self._server.digest)

    async def put_update(self, header: pb.UpdateHeader, data: Callable[[], AsyncIterator[memoryview]]) -> pb.Ack:
        received = b"".join([bytes(piece) async for piece in data()])
        self._server.sent += header.SerializeToString() + received
        answer = self._server.answers.pop(0) if self._server.answers else ACCEPTED
        if isinstance(answer, TransportError):
            raise answer
        if answer.code == pb.ACCEPTED and header.receipt:
            self._server.receipts[header.round] = header.receipt
        flat = self._server.up.empty()
        flat[:] = np.frombuffer(received, np.uint8)
        self._server.updates.put_nowait((header, self._server.up.views(flat)))
        if self._server.loses_answers:
            self._session.break_off()
            raise BROKEN
        await self._server.answering.wait()
        return answer

    async def put_evaluation(self, report: pb.Evaluation) -> pb.Ack:
        await asyncio.sleep(0)  # as on a network, a late evaluation can be cancelled here
        self._server.evaluations.put_nowait(report)
        return ACCEPTED

    async def close(self) -> None:
        pass


class Adding(Client):
    """Adds 1 to every value in one step per batch; the simplest training there is."""

    examples = 5

    def initial(self, ctx):
        return {"w": np.zeros(3, np.float32), "head.w": np.full(2, 7, np.float32), "n": buffer(np.zeros(1))}

    def num_examples(self, ctx):
        return self.examples

    def fit(self, parameters, ctx):
        for _ in ctx.steps([None, None]):
            for array in parameters.values():
                array += array.dtype.type(1)
        return Update(parameters, metrics={"loss": 0.5})

    def evaluate(self, parameters, ctx):
        return Evaluation(4, {"sum": float(sum(a.sum() for a in parameters.values()))})


def in_a_thread(app: Client) -> Start:
    """Runs the user's side in a thread of this process, so that test and client can share events. Other tests use real
    processes."""

    async def start(setup: ClientSetup, connection: socket.socket, shared: Shared) -> StartedProcess:
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[str] = loop.create_future()
        own = connection.dup()

        def end(how: str) -> None:
            if not ended.done():
                ended.set_result(how)

        def work() -> None:
            serve(own, shared, app)
            if not loop.is_closed():
                loop.call_soon_threadsafe(end, "ended")

        threading.Thread(target=work, name="user-code", daemon=True).start()
        return StartedProcess(ended, lambda: end("was killed"))

    return start


def user_code(app: Client, state: Path, silo: str = "silo-a") -> UserCode:
    setup = ClientSetup("app:app", silo, str(state), "data-a")
    return UserCode(Process(setup, in_a_thread(app)), state)


def member(
    app: Client, server: FakeServer, state: Path, timing: Timing = EAGER, guard: EligibilityGuard | None = None
) -> TrainingMember:
    return TrainingMember(user_code(app, state), server.connect, timing, guard)
