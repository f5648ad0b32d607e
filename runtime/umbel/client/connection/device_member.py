"""The sessions of a pool's device, which is connected only while it can take a task.

The server counts every connected device as available. So a device that is not eligible, or has no data, stays away, and
one that becomes so closes its session once it has answered its task.

The server announces a rest only when the round has closed, and cannot recognize a device that has left before. So a
device stores its rest as soon as it accepts a training. Until the rest is over, it opens a session only to answer an
open task.
"""

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable

from umbel.client.channel.process import CodeFault
from umbel.client.connection.code_check import CodeCheck
from umbel.client.connection.device_retries import DeviceBackoff, explain_certificate
from umbel.client.connection.member import ComeBack, RefusedError, StayAway, Timing
from umbel.client.connection.training_member import TrainingMember
from umbel.client.eligibility.gate import Gate
from umbel.client.eligibility.guard import EligibilityGuard
from umbel.client.eligibility.rest import Rest
from umbel.client.privacy.protection import Protection
from umbel.client.protocol.current_link import Link
from umbel.client.work.user_code import UserCode
from umbel.common.backoff import Backoff
from umbel.common.contracts.protocol_features import COMPARES_CODE
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import Connection

log = logging.getLogger("umbel.client")

RECOUNT_SECONDS = 60.0  # the longest time between two counts of a device without examples
NO_EXAMPLES_SECONDS = 86_400.0  # then it asks the server again, since another job's config may select other rows


class JobReplaced(RefusedError):
    """Another job runs at the server's address than the one that this device has joined."""

    def __init__(self) -> None:
        super().__init__(
            "a different job is now running at this address; to follow successive jobs, set --jobs to their number"
        )


class DeviceMember(TrainingMember):
    """A device's part in one job.

    Args:
        job_uid: The job to which the state folder belongs. By default it is the first one that the server names.
        admit_job: Is called with each Welcome, and raises RefusedError if the device must not join the job.
        backoff: The pauses between sessions.
    """

    def __init__(
        self,
        code: UserCode,
        connect: Callable[[], Awaitable[Connection]],
        gate: Gate,
        *,
        timing: Timing | None = None,
        guard: EligibilityGuard | None = None,
        rest: Rest | None = None,
        protection: Protection | None = None,
        weight: int = 0,
        code_check: CodeCheck | None = None,
        job_uid: str | None = None,
        admit_job: Callable[[pb.Welcome], None] | None = None,
        backoff: Backoff | None = None,
    ) -> None:
        super().__init__(
            code, connect, timing, guard=guard, rest=rest, protection=protection, weight=weight, code_check=code_check
        )
        self._gate = gate
        self._job_uid = job_uid
        self._admit_job = admit_job
        self._backoff = backoff or DeviceBackoff()
        self._rest_seconds = 0.0
        self._rest_ends = -math.inf  # on the loop's clock
        self._interrupts_rest = False  # whether this session serves only to answer an earlier session's task
        self._tasks.on_training = self._begin_rest
        self._is_storing = False
        self._explained_certificate = False

    def _begin_rest(self) -> None:
        self._rest_ends = asyncio.get_running_loop().time() + self._rest_seconds
        if self._rest is not None:
            self._rest.begin(self._rest_seconds)

    def _rest_left(self) -> float:
        return max(0.0, self._rest_ends - asyncio.get_running_loop().time())

    # ---- between sessions

    def _may_run_trial(self) -> bool:
        return False  # a pool has no preflight

    async def _until_ready(self) -> None:
        if self._tasks.unanswered is not None:  # the result of a task is still due, as `onLoss` says
            return
        if rest := self._rest_left():
            log.info("%s", ComeBack(rest))
            await asyncio.sleep(rest)
        await self._gate.wait_until_open()
        if self._code.examples and not self._tasks.keeps_work:
            await self._recount()
        if self._code.joined and not self._code.examples:
            await self._wait_for_examples()

    async def _recount(self) -> None:
        """The device may have been away for days, and its data may be gone."""
        try:
            await self._code.count()
        except CodeFault as error:
            log.error("%s; keeping the device's last count", error)

    async def _wait_for_examples(self) -> None:
        log.info("this device has no data yet (`num_examples` returned 0); waiting without a connection")
        clock = asyncio.get_running_loop().time
        give_up_at = clock() + NO_EXAMPLES_SECONDS
        backoff = Backoff(self._gate.every, RECOUNT_SECONDS, fixed=1.0)
        while not self._code.examples and clock() < give_up_at:
            await asyncio.sleep(backoff.next())
            await self._gate.wait_until_open()
            await self._code.count()
        await self._gate.wait_until_open()

    def _next_pause(self) -> float:
        pause = self._backoff.next()  # also at its start, since a whole fleet may start at once
        return min(pause, self._timing.longest_retry) if self._tasks.is_answering else pause

    def _log_outage(self, cause: str) -> None:
        explanation = explain_certificate(cause)
        if explanation is None:
            super()._log_outage(cause)
        elif not self._explained_certificate:
            self._explained_certificate = True
            log.error("%s", explanation)

    # ---- in a session

    async def _welcome(self, link: Link, welcome: pb.Welcome) -> None:
        if self._job_uid not in (None, welcome.job_uid):
            raise JobReplaced
        if self._admit_job is not None:
            self._admit_job(welcome)
        self._job_uid = welcome.job_uid
        self._rest_seconds = welcome.rest_seconds
        self._explained_certificate = False
        self._interrupts_rest = self._rest_left() > 0
        self._tasks.check_epoch(welcome.epoch)  # a restarted server no longer waits for the task
        await super()._welcome(link, welcome)

    async def _handle(self, link: Link, message: pb.ServerMessage) -> None:
        if self._interrupts_rest and message.HasField("task") and self._rest_left():
            running = self._tasks.unanswered
            if running is None or not running.is_same(message.task):
                self._tasks.drop()  # the server has moved on
                raise StayAway
        await super()._handle(link, message)

    async def _finish(self, link: Link, finished: pb.Finished, messages: AsyncIterator[pb.ServerMessage]) -> None:
        self._interrupts_rest = False
        await super()._finish(link, finished, messages)

    async def _before_declaring(self) -> None:
        # The digests may be larger than the rest of Welcome, and are compared only once.
        if self._code_check and self._code_check.has_compared and COMPARES_CODE in self._optional_features:
            self._optional_features.remove(COMPARES_CODE)
        if await self._has_to_leave():  # loading the data may have taken long
            raise StayAway

    async def _read_messages(self, link: Link) -> str | None:
        reading = asyncio.ensure_future(super()._read_messages(link))
        try:
            while not (await asyncio.wait({reading}, timeout=self._gate.every))[0]:
                if self._link.is_up and await self._has_to_leave() and not reading.done():
                    raise StayAway
            return reading.result()
        finally:
            reading.cancel()
            await asyncio.gather(reading, return_exceptions=True)

    async def _has_to_leave(self) -> bool:
        if not self._code.examples and not self._link.is_up:  # the server refuses a Declare without examples
            return True
        if self._interrupts_rest and self._tasks.unanswered is None and self._rest_left():
            return True
        is_unable = not self._code.examples or await self._gate.find_obstacle() is not None
        return is_unable and not self._tasks.is_answering and not self._is_storing

    async def _store(self, link: Link, finished: pb.Finished) -> None:
        self._is_storing = True
        await super()._store(link, finished)
