"""Fetches a task's model and sends its result. Transfers wait for the next session, and go on where they broke off."""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator

from umbel.client.privacy.silo_aggregation import SiloAggregation
from umbel.client.protocol.current_link import CurrentLink, Link
from umbel.client.protocol.running_task import RunningTask
from umbel.client.reporting import explanations, notices, progress
from umbel.client.work.user_code import UserCode
from umbel.common.backoff import Backoff
from umbel.common.contracts.protocol_features import ZSTD
from umbel.tensors import codecs
from umbel.wire import umbel_pb2 as pb
from umbel.wire import zstd
from umbel.wire.transport import TransportError

log = logging.getLogger("umbel.client")


class UploadTime:
    """The estimate for a silo's next upload. Until there has been one, it assumes the speed of the last download."""

    def __init__(self) -> None:
        self._download_seconds_per_byte = 0.0
        self._upload_seconds: float | None = None

    def seconds(self, length: int) -> float:
        return self._download_seconds_per_byte * length if self._upload_seconds is None else self._upload_seconds

    def downloaded(self, length: int, seconds: float) -> None:
        self._download_seconds_per_byte = seconds / max(1, length)

    def uploaded(self, seconds: float) -> None:
        self._upload_seconds = seconds

    def missed(self, seconds: float) -> None:
        """An upload was not finished after this time. The next one gets at least twice as long."""
        self._upload_seconds = max(2 * seconds, self._upload_seconds or 0.0)


class TaskTransfers:
    """The downloads and uploads of one silo. ``accepted`` is called when the server has taken a result."""

    def __init__(
        self,
        code: UserCode,
        link: CurrentLink,
        backoff: Callable[[], Backoff],
        aggregation: SiloAggregation,
        accepted: Callable[[RunningTask], None],
    ) -> None:
        self.upload_time = UploadTime()
        self._code = code
        self._link = link
        self._backoff = backoff
        self._aggregation = aggregation
        self._accepted = accepted
        self._request = pb.GetModelRequest()  # its offset counts the received bytes, so that a download can resume
        self._requested_digest = ""

    async def fetch_for(self, running: RunningTask) -> None:
        """Returns when the task's model is in the receive buffer. Raises TransportError if a retry cannot help."""
        task = running.task

        async def try_once(link: Link) -> bool:
            await self._fetch_difference(link, task)
            await self.fetch(link, task.model_version, task.model_digest, task.model_codec)
            return True

        running.fetching = True
        await self._retry(running, try_once)
        running.fetching = False

    async def send(self, running: RunningTask) -> None:
        """Returns when the server has answered ``running.reply``. Raises TransportError if a retry cannot help."""
        await self._retry(running, lambda link: self._send_result(link, running))

    async def fetch(self, link: Link, version: int, digest: str, codec: str = "") -> None:
        """Downloads the model with this digest into the receive buffer, unless it is there already.

        Call this only while the user's code is idle, because working copies are made from the buffer.

        Args:
            codec: The codec in which the server sends the model, or empty for none.

        Raises:
            TransportError: The download has failed.
        """
        transfer = self._code.transfer
        if digest and transfer.held == digest:
            return
        transfer.held = ""
        # An encoded model goes to the end of the buffer, from where it is decoded in place.
        into = transfer.model[len(transfer.model) - codecs.encoded_length(codec, transfer.broadcast) :]
        await self._download(link, version, digest, codec, into)
        await self._aggregation.received(transfer, into.data)
        if codec:
            codecs.decode(codec, transfer.broadcast, transfer.model)
        transfer.held = digest

    async def _fetch_difference(self, link: Link, task: pb.Task) -> None:
        """Makes the task's model from the one before, if that is in the buffer. Raises TransportError."""
        transfer = self._code.transfer
        offered = task.model_difference
        if offered.base and transfer.held == offered.base != task.model_digest:
            await self._download(link, task.model_version, offered.digest, codecs.INT4, transfer.model_difference)
            await transfer.add_model_difference()

    async def _download(self, link: Link, version: int, digest: str, codec: str, into: codecs.Flat) -> None:
        request = self._request
        clock = asyncio.get_running_loop().time
        if self._requested_digest != digest:
            self._requested_digest = digest
            request.offset = 0
        request.job_uid = self._code.job_uid
        request.model_version = version
        request.codec = codec
        began = clock()
        missing = len(into) - request.offset
        received = await link.connection.get_model(request, into)
        if 2 * missing >= len(into):  # the time for a small rest is mostly latency
            self.upload_time.downloaded(missing, clock() - began)
        if received.hex() != digest:
            raise TransportError("the received model does not match the announced model", retry=True)

    async def _retry(self, running: RunningTask, exchange: Callable[[Link], Awaitable[bool]]) -> None:
        """Repeats an exchange with random waits until it succeeds. Raises TransportError if a retry cannot help.

        The waits grow only while no bytes arrive, because some load balancers cut every connection after a fixed time.
        """
        backoff = self._backoff()
        while not running.closed:
            link = await self._link.get()
            if running.closed:  # by the new session's Welcome
                return
            before = self._transferred(running)
            try:
                if await exchange(link):
                    return
            except TransportError as error:
                if not error.retry:
                    raise
                log.warning("round %d: %s; trying again", running.task.round, error, extra={progress.DETAIL: True})
            if self._transferred(running) > before:
                backoff.reset()
            await asyncio.sleep(backoff.next())

    def _transferred(self, running: RunningTask) -> int:
        """Returns how many bytes of the current download or upload are known to have arrived."""
        if isinstance(running.reply, pb.UpdateHeader):
            return running.reply.offset
        return self._request.offset

    async def _send_result(self, link: Link, running: RunningTask) -> bool:
        """Tries once to send the reply. Returns False if the server asks for another try."""
        reply = running.reply
        assert reply is not None, "set before it is sent"
        if isinstance(reply, pb.Decline):
            await link.send(pb.ClientMessage(decline=reply))
            return True
        if isinstance(reply, pb.UpdateHeader):
            header = reply
            clock = asyncio.get_running_loop().time
            began = running.upload_began or clock()
            running.upload_began = began
            if header.codec in zstd.COMPRESSIBLE and ZSTD in link.features and running.compressed is None:
                await self._compress(running, header)
            answer = await self._upload(link, running, header)
            if isinstance(answer, pb.Decline):  # the state could not be stored, so the update must not count
                running.work.refused = True
                running.reply = running.address(answer)
                running.upload_began = None
                return await self._send_result(link, running)
            ack = answer
            if ack.code == pb.ACCEPTED:
                self.upload_time.uploaded(clock() - began)
            elif ack.code == pb.ROUND_CLOSED:
                self.upload_time.missed(clock() - began)
            running.upload_began = began if ack.code == pb.TRY_AGAIN else None
        else:
            running.may_have_arrived = True
            ack = await link.connection.put_evaluation(reply)
        if ack.code == pb.ACCEPTED:
            self._accepted(running)
        elif ack.code == pb.REJECTED:
            running.work.refused = True
            self._report_refusal(running, explanations.refused(ack.reason, self._code.max_abs))
        _log_answer(running, ack)
        return ack.code != pb.TRY_AGAIN

    async def _upload(self, link: Link, running: RunningTask, header: pb.UpdateHeader) -> pb.Ack | pb.Decline:
        """Sends the update while the silo's state is stored. Returns a decline if storing fails.

        The last frame waits for the state. Until then the update cannot count, and the server may end the upload if
        others need its buffer.
        """
        storing = running.work.storing
        if storing is None:
            return await link.connection.put_update(header, lambda: self._frames(running, header, None))
        stored = asyncio.Event()
        upload = asyncio.create_task(link.connection.put_update(header, lambda: self._frames(running, header, stored)))
        try:
            decline = await asyncio.shield(storing)
            if decline is not None:
                return decline
            stored.set()
            return await upload
        finally:
            upload.cancel()

    async def _compress(self, running: RunningTask, header: pb.UpdateHeader) -> None:
        """This is done once for an update, so that an upload that broke off goes on with the same bytes."""
        running.compressed = await self._code.transfer.compressed(self._plain_frames(header))
        if running.compressed:
            header.codec = header.codec + zstd.SUFFIX
            header.length = sum(map(len, running.compressed))

    def _report_refusal(self, running: RunningTask, why: str) -> None:
        what = "update" if running.task.phase == pb.TRAIN else "evaluation"
        log.error("round %d: the server rejected the %s: %s", running.task.round, what, why)
        self._code.notices.tell(notices.ROUND, f"the server rejected the {what}: {why}")

    def _plain_frames(self, header: pb.UpdateHeader) -> Iterator[memoryview]:
        return self._code.transfer.frames(gradients=header.gradients, buffer_values=header.buffer_values)

    async def _frames(
        self, running: RunningTask, header: pb.UpdateHeader, stored: asyncio.Event | None
    ) -> AsyncIterator[memoryview]:
        """Yields the update as it travels: masked, compressed or plain. The last frame waits for ``stored``."""
        frames = running.masked() if running.masked else (running.compressed or self._plain_frames(header))
        bytes_left = header.length
        for frame in frames:
            bytes_left -= frame.nbytes
            if stored is not None and bytes_left <= 0:
                await stored.wait()
            running.may_have_arrived |= bytes_left <= 0
            yield frame
        running.sent = True


def _log_answer(running: RunningTask, ack: pb.Ack) -> None:
    what = "update" if running.task.phase == pb.TRAIN else "evaluation"
    if ack.code == pb.ACCEPTED:
        counted = running.reply.steps_done if isinstance(running.reply, pb.UpdateHeader) else 0
        steps = f" ({counted} steps)" if counted else ""
        steps = " under masks" if running.masked else steps
        log.info("round %d: %s accepted%s", running.task.round, what, steps)
    elif ack.code == pb.ROUND_CLOSED:
        log.warning("round %d: the %s arrived too late", running.task.round, what)
