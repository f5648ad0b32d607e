"""A server that does nothing by itself: a check says what it sends and what it answers."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator
from dataclasses import dataclass, field, replace

import xxhash

from umbel.server import messages
from umbel.wire import umbel_pb2 as pb
from umbel.wire.frames import FrameError, data_frame, payload
from umbel.wire.transport import Broadcast, Bytes, Refusal


@dataclass
class ReceivedUpdate:
    """An update that the client under test has uploaded.

    Attributes:
        whole: Whether its commit has arrived with the right digest.
        fault: Why the upload cannot be read.
        answer: The check sets this to an Ack, or to the name of a status.
    """

    header: pb.UpdateHeader
    data: bytes
    whole: bool
    fault: str = ""
    answer: asyncio.Future[pb.Ack | str] = field(default_factory=lambda: asyncio.get_running_loop().create_future())


class PlayedSession:
    """One session of the client under test.

    ``messages`` gets what the client sends, without heartbeats, and None when it has left.
    """

    def __init__(self) -> None:
        self.messages: asyncio.Queue[pb.ClientMessage | None] = asyncio.Queue()
        self._outbound: asyncio.Queue[pb.ServerMessage | None] = asyncio.Queue()

    def send(self, message: pb.ServerMessage) -> None:
        self._outbound.put_nowait(message)

    def end(self) -> None:
        self._outbound.put_nowait(None)

    def refuse(self, reason: str, seconds: float = 0.0) -> None:
        self.send(pb.ServerMessage(refused=messages.refused(reason, seconds)))
        self.end()

    async def run(self, inbound: AsyncIterator[pb.ClientMessage]) -> AsyncGenerator[pb.ServerMessage]:
        reading = asyncio.create_task(self._read(inbound))
        try:
            while (message := await self._outbound.get()) is not None:
                yield message
        finally:
            reading.cancel()

    async def _read(self, inbound: AsyncIterator[pb.ClientMessage]) -> None:
        try:
            async for message in inbound:
                if message.WhichOneof("kind") != "heartbeat":
                    self.messages.put_nowait(message)
        finally:
            self.messages.put_nowait(None)


class PlayedServer:
    """A ``Service`` that does only what a check tells it to.

    Attributes:
        fetches: The model versions that the client has fetched.
        to_cut: The number of upcoming uploads to interrupt.
        model: The model that is sent for every version.
        refused: The reason for each refused request.
    """

    def __init__(self, uid: str, model: Broadcast) -> None:
        self.sessions: asyncio.Queue[PlayedSession] = asyncio.Queue()
        self.updates: asyncio.Queue[ReceivedUpdate] = asyncio.Queue()
        self.evaluations: asyncio.Queue[pb.Evaluation] = asyncio.Queue()
        self.fetches: list[int] = []
        self.asked = asyncio.Event()  # set when the client asks for a model
        self.oldest_model = 0  # versions before this one are not found
        self.damages_download = False  # applies to the next download
        self.cuts_download = False  # the next download breaks off after its first frame
        self.continued = False  # a download has begun after byte 0
        self.to_cut = 0
        self.held = b""  # what is left of an upload that broke off
        self.blocked_round: int | None = None  # its uploads are answered with UNAVAILABLE
        self.blocked: asyncio.Queue[pb.UpdateHeader] = asyncio.Queue()
        self._unanswered: list[asyncio.Future[pb.Ack | str]] = []
        self._uid = uid
        self.model = model
        self.refused: list[str] = []

    def session(self, silo: str, inbound: AsyncIterator[pb.ClientMessage]) -> AsyncGenerator[pb.ServerMessage]:
        played = PlayedSession()
        self.sessions.put_nowait(played)
        return played.run(inbound)

    async def get_model(self, silo: str, request: pb.GetModelRequest) -> Broadcast:
        self._check_job(request.job_uid)
        self.asked.set()
        if request.model_version < self.oldest_model:
            raise Refusal("NOT_FOUND", "another round has begun")
        self.fetches.append(request.model_version)
        model = replace(self.model, version=request.model_version)
        if self.cuts_download:
            self.cuts_download = False
            return replace(model, frames=model.frames[:1])
        if self.damages_download:
            self.damages_download = False
            first = bytearray(payload(model.frames[0]) or b"")
            first[0] ^= 1  # so little that only the digest shows it
            return replace(model, frames=(data_frame(first), *model.frames[1:]))
        return model

    async def put_update(self, silo: str, header: pb.UpdateHeader, frames: AsyncIterator[Bytes | pb.Commit]) -> pb.Ack:
        self._check_job(header.job_uid)
        if header.round == self.blocked_round:
            self.blocked.put_nowait(header)
            raise Refusal("UNAVAILABLE", "this check lets no update of this round through")
        update = await self._receive(header, frames)
        self.updates.put_nowait(update)
        self._unanswered.append(update.answer)
        answer = await asyncio.shield(update.answer)  # a check may answer after the client has gone
        if isinstance(answer, str):
            raise Refusal(answer, "this check refuses the upload")
        return answer

    async def _receive(self, header: pb.UpdateHeader, frames: AsyncIterator[Bytes | pb.Commit]) -> ReceivedUpdate:
        data = bytearray(self.held[: header.offset])
        digest = xxhash.xxh3_128(data)
        whole = False
        fault = ""
        if header.offset not in (0, len(self.held)):
            fault = f"it begins at byte {header.offset}, but GetHeld says {len(self.held)}"
        try:
            async for frame in frames:
                if self.to_cut:
                    self.to_cut -= 1
                    raise Refusal("UNAVAILABLE", "this check breaks the upload off")
                if isinstance(frame, pb.Commit):
                    whole = frame.digest == digest.digest()
                    break
                data += frame
                digest.update(frame)
        except FrameError as error:
            fault = str(error)
        return ReceivedUpdate(header, bytes(data), whole, fault)

    def close(self) -> None:
        """Answer the updates that no check has answered."""
        for answer in self._unanswered:
            if not answer.done():
                answer.set_result(pb.Ack(code=pb.ROUND_CLOSED))

    async def get_held(self, silo: str, header: pb.UpdateHeader) -> int:
        return len(self.held)

    async def put_evaluation(self, silo: str, report: pb.Evaluation) -> pb.Ack:
        self._check_job(report.job_uid)
        self.evaluations.put_nowait(report)
        return pb.Ack(code=pb.ACCEPTED)

    def certificate_seen(self, silo: str, expires: float) -> None:
        pass

    def unreadable(self, silo: str, *, cut_off: bool = False) -> None:
        """An upload without a header counts as an update without data."""
        with contextlib.suppress(RuntimeError):
            self.updates.put_nowait(ReceivedUpdate(pb.UpdateHeader(), data=b"", whole=False))

    def turned_away(self) -> None:
        pass

    def _check_job(self, uid: str) -> None:
        if uid != self._uid:
            self.refused.append(f"job_uid is {uid!r}, which does not match Welcome")
            raise Refusal("FAILED_PRECONDITION", self.refused[-1])
