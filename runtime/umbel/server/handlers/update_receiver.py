"""Receives and checks the silos' updates.

An update is checked in this order: its header, its length, its digest, its values, and whether the strategy accepts it.
Only then does the round engine get it. If the engine counts it, it is added to the sum.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection
from concurrent.futures import Executor

from umbel.aggregation.spooled_sum import SpoolError
from umbel.core.global_model import Arrival
from umbel.rounds import events as ev
from umbel.secure_aggregation.training import MASKED
from umbel.server import messages
from umbel.server.engine_driver import EngineDriver
from umbel.server.spool.receiving import IncomingFile
from umbel.server.telemetry.traffic import Traffic
from umbel.server.uploads.incoming import TRY_AGAIN, IncomingUpdate, NothingHeld, Upload, Uploads
from umbel.server.worker_thread import SMALL_BYTES, to_the_end
from umbel.tensors import codecs
from umbel.wire import umbel_pb2 as pb
from umbel.wire import zstd
from umbel.wire.closing_updates import read_closing
from umbel.wire.frames import FrameError
from umbel.wire.transport import Bytes

FIRST_BYTES_SECONDS = 5.0
FIRST_FRAME_SECONDS = 40.0  # a first frame may have 2 MiB; at 0.5 Mbit/s that takes 34 s


class UpdateReceiver:
    """The handler of the silos' uploads. Faults are names of the protocol's RejectReason.

    Each transport has its own receiver.

    Args:
        codec: The job's update codec for that transport. `Auto` selects different codecs for HTTP and gRPC.
        pooled_only: The metrics that do not count in training, unless the client has checked that they are means.
    """

    def __init__(
        self,
        codec: str,
        driver: EngineDriver,
        uploads: Uploads,
        traffic: Traffic,
        executor: Executor,
        clock: Callable[[], float],
        pooled_only: Collection[str] = (),
    ) -> None:
        self._pooled_only = pooled_only
        self._accepted_codecs = codecs.accepted(codec)
        self._driver = driver
        self._uploads = uploads
        self._traffic = traffic
        self._executor = executor
        self._layout = driver.coordinator.model.query.reply
        self._clock = clock

    async def put_update(self, silo: str, header: pb.UpdateHeader, frames: AsyncIterator[Bytes | pb.Commit]) -> pb.Ack:
        """Returns the answer to the silo."""
        self._traffic.requests["PutUpdate", "OK"] += 1
        token = (header.epoch, header.round, header.attempt)
        verdict = self._driver.engine.check_upload(silo, *token)
        if verdict is not None:
            if verdict == ("REJECTED", "NOT_IN_COHORT"):
                self._traffic.refused["NOT_IN_COHORT"] += 1
            return messages.ack(*verdict)
        if self._uploads.is_checking(silo, token):
            return TRY_AGAIN
        fault = self._driver.exchange.header_fault(silo, header, self._accepted_codecs)
        if fault is not None:
            return self._spoiled(silo, header, fault)
        upload = Upload(silo, token, header.length, header.offset)
        task = asyncio.create_task(self._receive(upload, header, frames))
        return await self._uploads.admit(upload, task)

    async def held(self, silo: str, header: pb.UpdateHeader) -> int:
        """Returns how many bytes of this update have arrived. A silo that has lost only the Ack need send none."""
        token = (header.epoch, header.round, header.attempt)
        received = await self._uploads.held(silo, token)
        is_accepted = (self._driver.engine.check_upload(silo, *token) or ("",))[0] == "ACCEPTED"
        return header.length if is_accepted or self._uploads.is_checking(silo, token) else received

    def unreadable(self, silo: str, *, cut_off: bool) -> None:
        """Records that an upload had no readable header.

        Args:
            cut_off: Whether the upload ended before a header arrived.
        """
        engine = self._driver.engine
        view = self._driver.view()
        if not engine.is_member(silo):
            return
        if cut_off or engine.check_upload(silo, engine.epoch, view.round, view.attempt) is not None:
            self._traffic.refused["MALFORMED"] += 1
        else:  # the silo is told that its update is refused, so that it will not send another one in this round
            self._driver.feed(ev.UpdateSpoiled(silo, view.round, view.attempt, "MALFORMED"))

    async def _receive(
        self, upload: Upload, header: pb.UpdateHeader, frames: AsyncIterator[Bytes | pb.Commit]
    ) -> pb.Ack:
        try:
            async with self._uploads.buffer_for(upload) as update:
                first_seconds = FIRST_BYTES_SECONDS if header.HasField("offset") else FIRST_FRAME_SECONDS
                try:
                    fault = await self._fill(update, frames, first_seconds)
                except FrameError:
                    fault = "MALFORMED"
                if fault == "TRUNCATED":  # the bytes are kept, and the silo's next upload goes on from there
                    return self._refuse(upload, header, fault)
                update.closed = True
                if fault is not None:
                    return self._refuse(upload, header, fault)
                self._uploads.completed(upload.silo, update)
                return await self._count(upload, header, update)
        except NothingHeld, SpoolError:  # in both cases the silo begins again at the first byte
            return TRY_AGAIN

    async def _fill(
        self, update: IncomingUpdate, frames: AsyncIterator[Bytes | pb.Commit], first_seconds: float
    ) -> str | None:
        """Fills the buffer. Returns the fault, or None if the length and the digest are correct."""
        try:
            async with asyncio.timeout(first_seconds):
                frame = await anext(frames, None)
        except TimeoutError:
            return "TRUNCATED"
        length = update.length
        while isinstance(frame, bytes | bytearray | memoryview):
            if update.received + len(frame) > length:
                return "WRONG_LENGTH"
            await update.receive(frame, self._clock())
            self._traffic.up += len(frame)
            frame = await anext(frames, None)
        if frame is None:
            return "TRUNCATED"
        if update.received != length:
            return "WRONG_LENGTH"
        return None if frame.digest == update.digest.digest() else "WRONG_DIGEST"

    async def _count(self, upload: Upload, header: pb.UpdateHeader, update: IncomingUpdate) -> pb.Ack:
        """Checks the values of a complete update, passes the update to the engine, and returns the reply."""
        if header.codec == MASKED:
            return await self._count_masked(upload, header, update)
        await self._uploads.make_whole(upload.silo, update)
        loop = asyncio.get_running_loop()
        plain = codecs.encoded_length(zstd.INSIDE.get(header.codec, header.codec), self._layout)
        self._traffic.up += plain - header.length  # see `Traffic.compressed`
        errors = 0.0
        try:
            if header.codec:
                decoding = loop.run_in_executor(self._executor, update.decode, header.codec, self._layout)
                errors = await to_the_end(decoding)
        except FrameError:
            return self._refuse(upload, header, "MALFORMED")
        spooled = update.file if isinstance(update, IncomingFile) else None
        examine = self._driver.coordinator.model.examine_arrived
        reply = spooled or update.buffer
        small = self._layout.nbytes <= SMALL_BYTES
        examined = examine(reply) if small else await to_the_end(loop.run_in_executor(self._executor, examine, reply))
        if examined.fault is not None:
            return self._refuse(upload, header, examined.fault)

        def counted() -> None:
            self._traffic.saved += self._layout.nbytes - plain
            self._traffic.compressed += plain - header.length
            self._traffic.residences.append(self._clock() - update.since)

        event = _arrived(upload.silo, header, examined.norm, self._pooled_only)
        arrival = Arrival(event, update.buffer, header.buffer_values, errors, spooled=spooled)
        await self._driver.ready_for(arrival.event)
        upload.decided = True
        return await self._driver.take_update(arrival, header.receipt, counted)

    async def _count_masked(self, upload: Upload, header: pb.UpdateHeader, update: IncomingUpdate) -> pb.Ack:
        """Counts a masked update without checking its values, which only the silo can see."""

        def counted() -> None:
            self._traffic.residences.append(self._clock() - update.since)

        epoch, round, attempt = upload.token
        event = ev.UpdateArrived(
            silo=upload.silo,
            epoch=epoch,
            round=round,
            attempt=attempt,
            steps_done=0,
            steps_planned=0,
            gradients=False,
            norm=0.0,
            scalars={},
            resumed=header.resumed,
            closing=read_closing(header),
            lost_rounds=header.lost_rounds,
            columns=tuple(header.columns),
        )
        arrival = Arrival(event, update.buffer)
        await self._driver.ready_for(arrival.event)
        upload.decided = True
        return await self._driver.take_update(arrival, header.receipt, counted)

    def _refuse(self, upload: Upload, header: pb.UpdateHeader, fault: str) -> pb.Ack:
        """Refuses an upload, and sets its reply before the engine learns of the fault.

        The engine may then close the round, which ends every upload that has no reply yet.
        """
        upload.answer = TRY_AGAIN if fault == "TRUNCATED" else messages.ack("REJECTED", fault)
        return self._spoiled(upload.silo, header, fault)

    def _spoiled(self, silo: str, header: pb.UpdateHeader, fault: str) -> pb.Ack:
        if fault == "TRUNCATED":
            self._traffic.refused[fault] += 1
        self._driver.feed(ev.UpdateSpoiled(silo, header.round, header.attempt, fault))
        return TRY_AGAIN if fault == "TRUNCATED" else messages.ack("REJECTED", fault)


def _arrived(silo: str, header: pb.UpdateHeader, norm: float, pooled_only: Collection[str]) -> ev.UpdateArrived:
    ignored = () if header.means_checked else pooled_only
    return ev.UpdateArrived(
        silo=silo,
        epoch=header.epoch,
        round=header.round,
        attempt=header.attempt,
        steps_done=header.steps_done,
        steps_planned=header.steps_planned,
        cut_short=header.cut_short,
        resumed=header.resumed,
        closing=read_closing(header),
        lost_rounds=header.lost_rounds,
        columns=tuple(header.columns),
        gradients=header.gradients,
        norm=norm,
        scalars={name: value for name, value in header.scalars.items() if name not in ignored},
    )
