"""A member that a test plays with raw bytes over grpc.aio, so that it can send what a client must never send. For HTTP,
`over_http` replaces its channel."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Any

import numpy as np
import xxhash
from numpy.typing import NDArray

from umbel.sdk.pooled import Pooled
from umbel.tensors.layout import Layout
from umbel.wire import frames
from umbel.wire import umbel_pb2 as pb
from umbel.wire.credentials import Credentials
from umbel.wire.grpc import credentials as grpc_credentials

from .deployment import PATIENCE, SERVER_NAME, UID, awaited
from .over_http import HttpChannel

import grpc  # isort: skip  (after grpc_credentials: the environment comes first)

Flat = NDArray[np.uint8]


def dial(url: str, credentials: Credentials) -> Any:
    scheme, _, address = url.partition("://")
    if scheme == "https":
        return HttpChannel(address, credentials)
    names = [
        ("grpc.ssl_target_name_override", SERVER_NAME),
        ("grpc.default_authority", SERVER_NAME),
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.enable_retries", 0),
        ("grpc.max_send_message_length", -1),
    ]
    return grpc.aio.secure_channel(address, grpc_credentials.channel_credentials(credentials), options=names)


def as_layout(message: pb.Layout) -> Layout:
    return Layout.build((t.name, t.dtype, tuple(t.shape), t.buffer) for t in message.tensors)


def header_frame(header: pb.UpdateHeader) -> bytes:
    return pb.UpdateFrame(header=header).SerializeToString()


def commit_frame(data: bytes, digest: bytes | None = None) -> bytes:
    digest = xxhash.xxh3_128(data).digest() if digest is None else digest
    return pb.UpdateFrame(commit=pb.Commit(digest=digest)).SerializeToString()


def upload_frames(header: pb.UpdateHeader, data: bytes) -> list[bytes]:
    """Returns all frames of a correct upload of ``data``."""
    pieces = [data[i : i + frames.FRAME_BYTES] for i in range(0, len(data), frames.FRAME_BYTES)]
    return [header_frame(header), *map(frames.data_frame, pieces), commit_frame(data)]


class Member:
    """One silo. It has ``welcome`` and the layouts once it has joined."""

    def __init__(self, silo: str, channel: Any) -> None:
        self.silo = silo
        self.channel = channel
        self.welcome = pb.Welcome()
        self.down = self.up = Layout(())
        self.examples = 0
        self._session: Any = None

    async def __aenter__(self) -> Member:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        if self._session is not None:
            self._session.cancel()
        await self.channel.close()

    # ---- the session

    def open(self, **more: Any) -> None:
        self._session = self.channel.stream_stream("/umbel.v1.Federation/Session")(**more)

    async def say(self, message: pb.ClientMessage | bytes) -> None:
        """Sends a message. Raises grpc.aio.AioRpcError if the server has ended the call with another status than OK."""
        await self._session.write(message if isinstance(message, bytes) else message.SerializeToString())

    async def hello(self, versions: Iterable[int] = (1,)) -> None:
        await self.say(pb.ClientMessage(hello=pb.Hello(protocol_versions=versions, software="by hand")))

    async def declare(self, examples: int) -> None:
        await self.say(pb.ClientMessage(declare=pb.Declare(num_examples=examples)))

    async def decline(self, task: pb.Task) -> None:
        reason = pb.DECLINE_ERROR
        message = pb.Decline(round=task.round, attempt=task.attempt, phase=task.phase, reason=reason)
        await self.say(pb.ClientMessage(decline=message))

    async def hear(self) -> pb.ServerMessage | None:
        """Returns the next message, or None at the end of the stream. Raises grpc.aio.AioRpcError."""
        async with asyncio.timeout(PATIENCE):
            got = await self._session.read()
        return None if got is grpc.aio.EOF else pb.ServerMessage.FromString(got)

    async def expect(self, kind: str) -> Any:
        """Returns the next message, which has to be of this kind."""
        message = await self.hear()
        assert message is not None, f"the stream ended instead of {kind}"
        assert message.WhichOneof("kind") == kind, message
        return getattr(message, kind)

    async def task(self, phase: int = pb.TRAIN, *, after: int = 0) -> pb.Task:
        """Returns the next task of a round after ``after``, and ignores other messages before it."""
        while (message := await self.hear()) is not None:
            if message.WhichOneof("kind") == "task" and message.task.phase == phase and message.task.round > after:
                return message.task
        raise AssertionError("the stream ended instead of a task")

    async def join(self, examples: int) -> None:
        self.open()
        await self.hello()
        self.welcome = await self.expect("welcome")
        self.down, self.up = as_layout(self.welcome.model_layout), as_layout(self.welcome.update_layout)
        self.examples = examples
        await self.declare(examples)

    # ---- transfers

    async def model(self, version: int) -> Flat:
        """Fetches a model, and checks header, length and digest. Raises grpc.aio.AioRpcError."""
        request = pb.GetModelRequest(job_uid=UID, model_version=version).SerializeToString()
        call = self.channel.unary_stream("/umbel.v1.Federation/GetModel")(request, timeout=PATIENCE)
        first, *middle, last = [pb.ModelFrame.FromString(frame) async for frame in call]
        data = b"".join(frame.data for frame in middle)
        assert (first.header.model_version, first.header.length) == (version, len(data))
        assert last.commit.digest == xxhash.xxh3_128(data).digest()
        into = self.down.empty()
        into[:] = np.frombuffer(data, np.uint8)
        return into

    def header(self, task: pb.Task, **changed: Any) -> pb.UpdateHeader:
        values: dict[str, Any] = {
            "job_uid": UID,
            "epoch": task.epoch,
            "round": task.round,
            "attempt": task.attempt,
            "length": self.up.nbytes,
            "steps_done": 8,
            "steps_planned": 8,
        }
        return pb.UpdateHeader(**{**values, **changed})

    def upload(self, **more: Any) -> Any:
        """Returns a PutUpdate call, to which frames can be written one by one."""
        return self.channel.stream_unary("/umbel.v1.Federation/PutUpdate")(timeout=PATIENCE, **more)

    async def begin_upload(self, task: pb.Task, sent: Iterable[bytes]) -> Any:
        """Begins an upload. Returns the open call once the server has received these frames."""
        call = self.upload()
        for frame in sent:
            await call.write(frame)
        # The answer proves that the frames arrived: this call shares their connection, or the server reads it later.
        assert (await self.evaluate(task, 0, {})).reason == pb.BAD_EXAMPLES
        return call

    async def put(self, sent: Iterable[bytes], **more: Any) -> pb.Ack:
        """Sends these frames and ends the stream. Raises grpc.aio.AioRpcError."""
        repeated = list(sent)

        async def one_by_one() -> AsyncIterator[bytes]:
            for frame in repeated:
                yield frame

        async def once() -> pb.Ack:
            call = self.channel.stream_unary("/umbel.v1.Federation/PutUpdate")
            return pb.Ack.FromString(await call(one_by_one(), timeout=PATIENCE, **more))

        return await answered(once)

    async def evaluate(self, task: pb.Task, examples: int, metrics: dict[str, float], uid: str = UID) -> pb.Ack:
        pooled = {name: it for name, it in metrics.items() if isinstance(it, Pooled)}
        report = pb.Evaluation(
            job_uid=uid,
            round=task.round,
            attempt=task.attempt,
            epoch=task.epoch,
            num_examples=examples,
            metrics={name: it for name, it in metrics.items() if name not in pooled},
            pooled={n: pb.Cells(kind=it.kind, keys=it.cells, values=it.cells.values()) for n, it in pooled.items()},
        )
        call = self.channel.unary_unary("/umbel.v1.Federation/PutEvaluation")
        return pb.Ack.FromString(await call(report.SerializeToString(), timeout=PATIENCE))


async def answered[T](call: Callable[[], Awaitable[T]]) -> T:
    """Repeats ``call`` while grpcio's client loses the server's answer. That happens if the answer comes before the
    client has sent everything; it then reports INTERNAL. Raises grpc.aio.AioRpcError for the server's own errors."""
    with awaited("an answer that grpcio does not lose") as check:
        while True:
            try:
                return await call()
            except grpc.aio.AioRpcError as error:
                if error.details() != "Internal error from Core":
                    raise
            check()


def update_of(layout: Layout, seed: int) -> Flat:
    """Returns a plausible update with different values in every tensor."""
    generator = np.random.default_rng(seed)
    flat = layout.empty()
    for view in layout.views(flat).values():
        if view.dtype.kind == "f":
            view[...] = generator.normal(size=view.shape)
        else:
            view[...] = generator.integers(-40, 40, size=view.shape)
    return flat


def spoiled(layout: Layout, flat: Flat, change: Callable[[dict[str, Any]], None]) -> bytes:
    """Returns the bytes of a copy that ``change`` has modified, tensor by tensor."""
    copy = layout.empty()
    copy[:] = flat
    change(layout.views(copy))
    return copy.tobytes()
