"""Does the current task of a training job: fetches its model, calls the user's code, and sends the result.

A training may take an hour, and must not be lost because the connection broke in its last minute. So a task does not
belong to a session. Transfers wait for the next session and are tried again, until the server has answered or the
task's time is up. If the server sends the same task in a new session, the work continues, and a finished result is sent
again without another training.

There is at most one task at a time, and a new task replaces the old one. No task starts unless the silo is eligible and
its privacy terms allow it, and every result passes `Protection.seal` before it is sent.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator

from umbel.client import explanations, notices
from umbel.client.current_session import CurrentLink, Link
from umbel.client.eligibility.guard import EligibilityGuard
from umbel.client.messages import declare
from umbel.client.protection import Protection
from umbel.client.running_task import RunningTask
from umbel.client.usercode.process import CodeFault
from umbel.client.usercode.remote import UserCode
from umbel.common.backoff import Backoff
from umbel.core.stopping_time import lead_seconds
from umbel.tensors import codecs
from umbel.wire import umbel_pb2 as pb
from umbel.wire import zstd
from umbel.wire.transport import TransportError

log = logging.getLogger("umbel.client")

ANSWER_SECONDS = 2.0  # for the server's answer to a complete update that is not wanted any more
LATE_SECONDS = 1.0  # for a message to arrive, since the server's clock decides when a round closes


class UploadTime:
    """The estimate for a silo's next upload. Until there has been one, it assumes the speed of the last download."""

    def __init__(self) -> None:
        self._download = 0.0  # seconds for each byte
        self._upload: float | None = None

    def seconds(self, length: int) -> float:
        return self._download * length if self._upload is None else self._upload

    def downloaded(self, length: int, seconds: float) -> None:
        self._download = seconds / max(1, length)

    def uploaded(self, seconds: float) -> None:
        self._upload = seconds

    def missed(self, seconds: float) -> None:
        """An upload was not finished after this time. The next one gets at least twice as long."""
        self._upload = max(2 * seconds, self._upload or 0.0)


class TaskRunner:
    """The runner of a silo's tasks, one at a time. It calls ``broken`` if the user's code cannot go on."""

    def __init__(
        self,
        code: UserCode,
        link: CurrentLink,
        backoff: Callable[[], Backoff],
        guard: EligibilityGuard | None,
        broken: Callable[[CodeFault], None],
        protection: Protection,
    ) -> None:
        self._protection = protection
        self._broken = broken
        self._code = code
        self._link = link
        self._backoff = backoff
        self._guard = guard
        self._request = pb.GetModelRequest()  # has the number of received bytes of the `_wanted` model
        self._wanted = ""  # the model's digest
        self._upload_time = UploadTime()
        self._running: RunningTask | None = None
        self._working: asyncio.Task[None] | None = None
        self._leaving = False
        self._recovering: asyncio.Task[None] | None = None
        self._recounting: asyncio.Task[None] | None = None  # runs after the result was sent, without a time limit

    def begin(self, task: pb.Task) -> None:
        """Starts a task. If it is the current one, continues it and sends its result again."""
        loop = asyncio.get_running_loop()
        running = self._running
        if running is None or running.dropped or not running.is_same(task):
            if self._leaving:
                return
            self.drop()
            running = RunningTask(task, loop.time() + task.seconds_left)
            self._running = running
        elif self._working is not None and not self._working.done():
            return
        else:
            running.deadline = loop.time() + task.seconds_left  # an evaluation is repeated after a suspension
        self._working = loop.create_task(self._run(running))

    def wrap_up(self, message: pb.WrapUp) -> None:
        if self._running is not None and self._running.is_for(pb.TRAIN, message.round, message.attempt):
            self._running.wrap_up()

    def cancel(self, message: pb.Cancel) -> None:
        self._protection.aggregation.cancel(message)
        if self._running is not None and self._running.is_for(message.phase, message.round, message.attempt):
            self._report_if_late(self._running)
            self.drop()

    def _report_if_late(self, running: RunningTask) -> None:
        """Tells the silo's people that the time was too short.

        The server closes a round a moment before this clock would. If a result was sent completely, the server's answer
        says whether it came too late.
        """
        now = asyncio.get_running_loop().time()
        if running.upload_began is not None and now > running.deadline - LATE_SECONDS:
            self._upload_time.missed(now - running.upload_began)
        if not running.sent and now > running.deadline - LATE_SECONDS:
            text = explanations.too_slow(running.task, fetching=running.fetching, done=running.reply is not None)
            log.warning("round %d: %s", running.task.round, text)
            self._code.notices.tell(notices.ROUND, text)

    async def leave(self) -> None:
        """Ends the current work early, and returns when the server has its result or does not want it. No new task is
        started."""
        self._leaving = True
        if self._running is not None:
            self._running.wrap_up()
        if self._working is not None:
            await asyncio.wait([self._working])
        if self._running is not None:
            await self._protection.aggregation.settled(self._running)

    def check_epoch(self, epoch: int) -> None:
        """Drops the current task if the server has been started again since it gave that task."""
        if self._running is not None and self._running.task.epoch != epoch:
            self.drop()

    def drop(self) -> None:
        """Stops the user's code. Nothing is sent, because nobody wants the result."""
        if self._running is not None:
            self._running.drop()
        if self._working is not None:
            # If the server refuses the update, Cancel may arrive before the answer with the reason.
            if self._running is not None and self._running.sent:
                asyncio.get_running_loop().call_later(ANSWER_SECONDS, self._working.cancel)
            else:
                self._working.cancel()
        self._running = None
        self._working = None

    def close(self) -> None:
        self.drop()
        for task in (self._recovering, self._recounting):
            if task is not None:
                task.cancel()

    async def fetch(self, link: Link, version: int, digest: str, codec: str = "") -> None:
        """Makes sure that the model with this digest is in the receive buffer. ``codec``: the server encodes it. Raises
        TransportError.

        Call this only while the user's code is idle, because working copies are made from the buffer.
        """
        transfer = self._code.transfer
        if digest and transfer.held == digest:
            return
        transfer.held = ""
        into = transfer.model[len(transfer.model) - codecs.encoded_length(codec, transfer.broadcast) :]
        await self._download(link, version, digest, codec, into)
        await self._protection.aggregation.received(transfer, into.data)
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
        if self._wanted != digest:
            self._wanted = digest
            request.offset = 0
        request.job_uid = self._code.job_uid
        request.model_version = version
        request.codec = codec
        began = clock()
        missing = len(into) - request.offset
        received = await link.connection.get_model(request, into)
        if 2 * missing >= len(into):  # the time for a small rest is mostly latency
            self._upload_time.downloaded(missing, clock() - began)
        if received.hex() != digest:
            raise TransportError("the received model is not the announced one", retry=True)

    async def _run(self, running: RunningTask) -> None:
        loop = asyncio.get_running_loop()
        warning = loop.call_at(
            running.deadline - running.task.grace_seconds, running.wrap_up
        )  # in case the connection is lost
        try:
            async with asyncio.timeout_at(running.deadline + LATE_SECONDS):
                if running.reply is None:
                    await self._perform(running)
                await self._retry(running, lambda link: self._send_result(link, running))
            if running.task.phase == pb.TRAIN and not running.not_eligible:
                self._recounting = loop.create_task(self._recount())
        except TimeoutError:
            running.drop()
            self._report_if_late(running)
        except TransportError as error:
            log.warning("round %d: %s", running.task.round, error)
        except CodeFault as error:
            self._broken(error)
        finally:
            warning.cancel()

    async def _perform(self, running: RunningTask) -> None:
        if self._guard is not None and not await self._guard.admits(running):
            return
        if not await self._protection.admits(running):
            return
        await self._code.idle()
        task = running.task

        async def fetched(link: Link) -> bool:
            await self._fetch_difference(link, task)
            await self.fetch(link, task.model_version, task.model_digest, task.model_codec)
            return True

        running.fetching = True
        await self._retry(running, fetched)
        running.fetching = False
        loop = asyncio.get_running_loop()
        upload = self._upload_time.seconds(self._code.transfer.length)
        lead = lead_seconds(task.grace_seconds, upload, running.deadline - loop.time())
        warning = loop.call_at(running.deadline - lead, running.wrap_up)
        try:
            performing = self._code.perform(running)
            reply = await (performing if self._guard is None else self._guard.watch(running, performing))
        finally:
            warning.cancel()
        running.reply = await self._protection.seal(running, reply, self._code.transfer)

    async def _recount(self) -> None:
        """Counts the examples, and declares a new number. If the connection is lost, the next session declares it."""
        before = self._code.examples
        try:
            await self._code.count()
        except CodeFault as error:
            log.error("%s; the silo's last count stays", error)
            return
        if self._code.examples != before:
            self._protection.declares(self._code.examples)
            link = await self._link.get()
            with contextlib.suppress(TransportError):
                await link.send(declare(self._code.examples))

    async def _retry(self, running: RunningTask, exchange: Callable[[Link], Awaitable[bool]]) -> None:
        """Repeats an exchange with random waits until it succeeds. Raises TransportError if a retry cannot help.

        The waits grow only while no bytes arrive, because some load balancers cut every connection after a fixed time.
        """
        backoff = self._backoff()
        while not running.dropped:
            link = await self._link.get()
            before = self._transferred(running)
            try:
                if await exchange(link):
                    return
            except TransportError as error:
                if not error.retry:
                    raise
                log.warning("round %d: %s; trying again", running.task.round, error)
            if self._transferred(running) > before:
                backoff.reset()
            await asyncio.sleep(backoff.next())

    def _transferred(self, running: RunningTask) -> int:
        """Returns how many bytes of the current download or upload are known to have arrived."""
        if isinstance(running.reply, pb.UpdateHeader):
            return running.reply.offset
        return self._request.offset

    async def _send_result(self, link: Link, running: RunningTask) -> bool:
        reply = running.reply
        assert reply is not None, "set by _perform"
        if isinstance(reply, pb.Decline):
            await link.send(pb.ClientMessage(decline=reply))
            if running.not_eligible and (self._recovering is None or self._recovering.done()):
                self._recovering = asyncio.get_running_loop().create_task(self._recover())
            return True
        if isinstance(reply, pb.UpdateHeader):
            header = reply
            clock = asyncio.get_running_loop().time
            began = running.upload_began or clock()
            running.upload_began = began
            if header.codec in zstd.COMPRESSIBLE and zstd.FEATURE in link.features and running.compressed is None:
                await self._compress(running, header)
            answer = await self._upload(link, running, header)
            if isinstance(answer, pb.Decline):
                running.reply = answer
                running.upload_began = None
                return await self._send_result(link, running)
            ack = answer
            if ack.code == pb.ACCEPTED:
                self._upload_time.uploaded(clock() - began)
            elif ack.code == pb.ROUND_CLOSED:
                self._upload_time.missed(clock() - began)
            running.upload_began = began if ack.code == pb.TRY_AGAIN else None
        else:
            ack = await link.connection.put_evaluation(reply)
        if ack.code == pb.REJECTED:
            self._report_refusal(running, explanations.refused(ack.reason, self._code.max_abs))
        return _settled(running, ack)

    async def _upload(self, link: Link, running: RunningTask, header: pb.UpdateHeader) -> pb.Ack | pb.Decline:
        """Sends the update while the silo's state is stored. Returns a decline if storing fails.

        The last frame waits for the state. Until then the update cannot count, and the server may end the upload if
        others need its buffer.
        """
        if running.storing is None:
            return await link.connection.put_update(header, lambda: self._frames(running, header, None))
        stored = asyncio.Event()
        upload = asyncio.create_task(link.connection.put_update(header, lambda: self._frames(running, header, stored)))
        try:
            decline = await asyncio.shield(running.storing)
            if decline is not None:
                return decline
            stored.set()
            return await upload
        finally:
            upload.cancel()

    async def _compress(self, running: RunningTask, header: pb.UpdateHeader) -> None:
        """This is done once for an update, so that an upload that broke off goes on with the same bytes."""
        running.compressed = await self._code.transfer.compressed(self._update(header))
        if running.compressed:
            header.codec = header.codec + zstd.SUFFIX
            header.length = sum(map(len, running.compressed))

    def _report_refusal(self, running: RunningTask, why: str) -> None:
        what = "update" if running.task.phase == pb.TRAIN else "evaluation"
        log.error("round %d: the server refused the %s: %s", running.task.round, what, why)
        self._code.notices.tell(notices.ROUND, f"the server refused the {what}: {why}")

    async def _recover(self) -> None:
        """Waits until the silo is eligible again, and then sends Declare, so that it gets tasks again."""
        if self._guard is not None:
            await self._guard.until_eligible()
            link = await self._link.get()
            with contextlib.suppress(TransportError):
                await link.send(declare(self._code.examples))

    def _update(self, header: pb.UpdateHeader) -> Iterator[memoryview]:
        return self._code.transfer.frames(gradients=header.gradients, buffer_values=header.buffer_values)

    async def _frames(
        self, running: RunningTask, header: pb.UpdateHeader, stored: asyncio.Event | None
    ) -> AsyncIterator[memoryview]:
        left = header.length
        for frame in running.masked() if running.masked else running.compressed or self._update(header):
            left -= frame.nbytes
            if stored is not None and left <= 0:
                await stored.wait()
            yield frame
        running.sent = True


def _settled(running: RunningTask, ack: pb.Ack) -> bool:
    """Logs the server's answer. Returns whether it is final."""
    what = "update" if running.task.phase == pb.TRAIN else "evaluation"
    if ack.code == pb.TRY_AGAIN:
        return False
    if ack.code == pb.ACCEPTED:
        counted = running.reply.steps_done if isinstance(running.reply, pb.UpdateHeader) else 0
        steps = f" ({counted} steps)" if counted else ""
        steps = " under masks" if running.masked else steps
        log.info("round %d: %s accepted%s", running.task.round, what, steps)
    elif ack.code == pb.ROUND_CLOSED:
        log.warning("round %d: the %s came too late", running.task.round, what)
    return True
