"""Receives updates into the buffers of `UploadMemory`.

An update stays in memory from its first byte until it is added to the sum or refused. Then its bytes are overwritten.
If an upload breaks off, the bytes that have arrived are kept, and the silo's next upload goes on from there. They are
dropped when the round closes, or when others need the buffer.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import xxhash

from umbel.errors import UmbelError
from umbel.server.uploads.slow_uploads import RunningUpload, upload_to_end
from umbel.server.uploads.upload_memory import Buffer, UploadMemory, UploadPriority
from umbel.tensors import codecs
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb
from umbel.wire import zstd

CHECK_SECONDS = 0.5

ROUND_CLOSED = pb.Ack(code=pb.ROUND_CLOSED)
TRY_AGAIN = pb.Ack(code=pb.TRY_AGAIN)

Token = tuple[int, int, int]  # server epoch, round, attempt


class Upload:
    """One call that sends an update, or the rest of an update.

    Attributes:
        length: The size of the whole update, as it is sent.
        offset: The position in the update at which this call's bytes begin.
        decided: Whether the engine has received the update, so that the upload can no longer be ended.
    """

    def __init__(self, silo: str, token: Token, length: int, offset: int = 0) -> None:
        self.silo = silo
        self.token = token
        self.length = length
        self.offset = offset
        self.decided = False
        self.whole = False  # every byte has arrived, with the right digest
        self.answer: pb.Ack | None = None
        self.task: asyncio.Task[pb.Ack] | None = None

    def end(self, answer: pb.Ack) -> None:
        """Stop the upload and answer the silo, unless it has an answer already."""
        if not self.decided and self.answer is None and self.task is not None:
            self.answer = answer
            self.task.cancel()


@dataclass(eq=False)
class IncomingUpdate:
    """The part of a silo's update that has arrived, in its buffer.

    Attributes:
        start: The update's offset in the buffer. An encoded update is at the end, so that it can be decoded in place.
        since: When the update got the buffer.
        last_byte: When the latest bytes arrived.
        upload: The upload that is adding bytes now, or None if it was interrupted.
        closed: Whether no more bytes are accepted, because the update is complete or not wanted.
    """

    token: Token
    buffer: Buffer
    start: int
    since: float
    last_byte: float
    memory: UploadMemory | None  # which has lent the buffer
    received: int = 0
    digest: Any = field(default_factory=xxhash.xxh3_128)
    upload: Upload | None = None
    closed: bool = False

    def add(self, data: bytes | bytearray | memoryview, now: float) -> None:
        """Appends received bytes, which must fit into the rest of the buffer."""
        begin = self.start + self.received
        self.buffer.data[begin : begin + len(data)] = data
        self.digest.update(data)
        self.received = self.received + len(data)
        self.last_byte = now

    async def receive(self, data: bytes | bytearray | memoryview, now: float) -> None:
        """Calls `add` without blocking the event loop for long."""
        self.add(data, now)

    @property
    def length(self) -> int:
        """The length of the whole update, as it is sent."""
        return len(self.buffer) - self.start

    def decode(self, codec: str, layout: Layout) -> float:
        """Decodes the complete update, which then fills the whole buffer. Returns the same as `codecs.decode`. Raises
        FrameError."""
        length = self.length
        self.start = 0
        self.received = len(self.buffer)
        if codec in zstd.INSIDE:
            return zstd.decode(layout, self.buffer, length, zstd.INSIDE[codec])
        return codecs.decode(codec, layout, self.buffer)

    def overwrite(self) -> None:
        self.buffer[self.start : self.start + self.received] = 0


class NothingHeld(UmbelError):
    """An upload begins in the middle of an update whose first bytes are not here any more."""


class Uploads:
    """The uploads of the open round.

    Args:
        forgets: Whether the members are devices, about which nothing is kept after a round.
        memory: The job's setting for upload memory, in bytes.

    Attributes:
        seconds_left: Returns the time until the round's deadline.
    """

    def __init__(
        self,
        layout: Layout,
        members: int,
        clock: Callable[[], float] = time.monotonic,
        *,
        forgets: bool = False,
        memory: int | None = None,
    ) -> None:
        self.seconds_left: Callable[[], float] = lambda: 0.0
        self._clock = clock
        self._forgets = forgets
        self._new_memory = partial(UploadMemory, members=members, wanted=memory)
        self._memory = self._new_memory(layout)
        self._running: dict[str, Upload] = {}
        self._incoming: dict[str, IncomingUpdate] = {}
        self._seconds: dict[str, float] = {}  # the time that an upload of this silo took, or would have taken
        self._finished: list[float] = []  # the times of the finished uploads of this round
        self._ended: set[str] = set()  # silos whose upload had to free its buffer in this round

    def resize(self, length: int) -> None:
        """Masked updates have a length that depends on the cohort. It changes only between two attempts."""
        if length and length != self._memory.whole:
            self._memory = self._new_memory(Layout.build([("words", "uint8", (length,), False)]))

    @property
    def bytes_held(self) -> int:
        return sum(update.received for update in self._incoming.values())

    def is_checking(self, silo: str, token: Token) -> bool:
        """Whether this update has arrived whole, and waits for its answer.

        Checking gigabytes can take longer than a client or a load balancer waits. If each repetition replaced the
        update, none would ever count.
        """
        update = self._incoming.get(silo)
        upload = update.upload if update else None
        return upload is not None and upload.token == token and upload.whole and upload.answer is None

    async def admit(self, upload: Upload, task: asyncio.Task[pb.Ack]) -> pb.Ack:
        """Wait for ``task``, which does the upload, and return its answer. An older upload of the same silo is
        ended."""
        older = self._running.get(upload.silo)
        if older:
            older.end(TRY_AGAIN)
        upload.task = task
        self._running[upload.silo] = upload
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            if upload.answer is not None:
                return upload.answer
            # The silo is gone. An update that has arrived whole still counts: it may be waiting for the next round.
            if not upload.decided and not upload.whole:
                task.cancel()
            raise
        finally:
            if self._running.get(upload.silo) is upload:
                del self._running[upload.silo]

    async def held(self, silo: str, token: Token) -> int:
        """Returns how many bytes of the silo's update have arrived.

        An incomplete upload is ended. The silo asks because its connection broke, which the server may not
        have noticed yet.
        """
        running = self._running.get(silo)
        if running is not None and running.task is not None and not self.is_checking(silo, token):
            running.end(TRY_AGAIN)
            await asyncio.wait([running.task])
        update = self._incoming.get(silo)
        return update.received if update is not None and update.token == token and not update.closed else 0

    @contextlib.asynccontextmanager
    async def buffer_for(self, upload: Upload) -> AsyncIterator[IncomingUpdate]:
        """Wait for a buffer. It still holds what an earlier upload has brought of the same update.

        At the end the buffer is free again if the update is closed. The caller that sets ``upload.decided`` must also
        overwrite the buffer. Raises NothingHeld.
        """
        # An earlier upload of the silo may still be decoded in its buffer, although its connection is gone.
        while (before := self._incoming.get(upload.silo)) and before.upload and before.upload.task:
            before.upload.end(TRY_AGAIN)
            await asyncio.wait([before.upload.task])
        update = await self._incoming_update(upload)
        update.upload = upload
        try:
            yield update
        finally:
            update.upload = None
            if update.closed or update.received == 0:
                self._drop(upload.silo, update, overwritten=upload.decided)

    async def _incoming_update(self, upload: Upload) -> IncomingUpdate:
        update = self._incoming.get(upload.silo)
        wanted = (upload.token, upload.offset, upload.length)
        if upload.offset and (update is None or (update.token, update.received, update.length) != wanted):
            raise NothingHeld
        if update is not None and not upload.offset:
            self._drop(upload.silo, update)
            update = None
        if update is None:
            update = await self._new_update(upload)
            self._incoming[upload.silo] = update
        return update

    async def _new_update(self, upload: Upload) -> IncomingUpdate:
        turn = UploadPriority.ENDED_BEFORE if upload.silo in self._ended else UploadPriority.NEW
        memory = self._memory
        buffer = await memory.acquire(upload.silo, upload.length, turn)
        now = self._clock()
        return IncomingUpdate(
            upload.token, buffer, start=len(buffer) - upload.length, since=now, last_byte=now, memory=memory
        )

    async def make_whole(self, silo: str, update: IncomingUpdate) -> None:
        """Moves a complete update to the end of a buffer in which it can be decoded, unless it is in one."""
        small = update.buffer
        if len(small) < self._memory.whole:
            update.buffer = await self._memory.acquire(silo, self._memory.whole, UploadPriority.COMPLETE)
            update.start = len(update.buffer) - len(small)
            update.buffer[update.start :] = small
            small.fill(0)
            self._memory.release(small)

    def _drop(self, silo: str, update: IncomingUpdate, *, overwritten: bool = False) -> None:
        """Overwrite the update, unless that is done already, and free its buffer."""
        if self._incoming.get(silo) is update:
            del self._incoming[silo]
            if not overwritten:
                update.overwrite()
            if update.memory is not None:
                update.memory.release(update.buffer)

    def completed(self, silo: str, update: IncomingUpdate) -> None:
        """Note how long a complete update took."""
        if update.upload is not None:
            update.upload.whole = True
        self._seconds[silo] = self._clock() - update.since
        self._finished.append(self._seconds[silo])

    def close_round(self, awaited: Collection[str] = ()) -> None:
        """Ends the uploads and drops the received bytes, which the round no longer needs.

        Args:
            awaited: The silos whose uploads continue, because their updates count in the next round.
        """
        for silo, upload in list(self._running.items()):
            if silo not in awaited:
                upload.end(ROUND_CLOSED)
        for silo, update in list(self._incoming.items()):
            if silo not in awaited:
                self._end(silo, update, ROUND_CLOSED)
        self._finished.clear()
        self._ended.clear()
        if self._forgets:
            self._seconds.clear()

    def _end(self, silo: str, update: IncomingUpdate, answer: pb.Ack) -> None:
        update.closed = True
        if update.upload is not None:
            update.upload.end(answer)  # `buffer_for` drops the update once the upload has stopped
        else:
            self._drop(silo, update)

    async def watch(self) -> None:
        """Checks for slow uploads periodically, until canceled."""
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            self.end_slow_upload()

    def end_slow_upload(self) -> None:
        """End an upload if others wait for its buffer and `upload_to_end` says so."""
        incoming = [(silo, update) for silo, update in self._incoming.items() if not update.closed]
        waiting = [self._seconds.get(silo) for silo in self._memory.waiting()]
        now = self._clock()
        left = self.seconds_left()
        running = [
            RunningUpload(upload.received, upload.length, now - upload.since, left, now - upload.last_byte)
            for _, upload in incoming
        ]
        index = upload_to_end(running, waiting, self._finished)
        if index is not None:
            silo, update = incoming[index]
            seconds = running[index].seconds
            if seconds is not None:
                self._seconds[silo] = seconds
            self._ended.add(silo)
            self._end(silo, update, TRY_AGAIN)
