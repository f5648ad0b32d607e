"""Does the current task of a training job: has its model fetched, calls the user's code, and has the result sent.

A training may take hours, and must not be lost because the connection broke or the server restarted. So a task does not
belong to a session, and the work for it does not belong to the task. If a new task asks for the same work, the running
call goes on, or its result is sent again; `umbel.client.protocol.reuse` decides that. Any other task ends the earlier
work.

No task starts unless the silo is eligible and its privacy terms allow it, and every result passes `Protection.seal`
before it is sent, once for each task.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from dataclasses import replace

from umbel.client.channel.process import CodeFault
from umbel.client.eligibility.guard import EligibilityGuard
from umbel.client.privacy.protection import Protection
from umbel.client.protocol import reuse
from umbel.client.protocol.current_link import CurrentLink
from umbel.client.protocol.messages import declare
from umbel.client.protocol.running_task import Reply, RunningTask, TaskWork
from umbel.client.reporting import first_task
from umbel.client.work.deadline_reports import LATE_SECONDS, DeadlineReports
from umbel.client.work.task_transfers import TaskTransfers
from umbel.client.work.user_code import UserCode
from umbel.common.backoff import Backoff
from umbel.core.stopping_time import lead_seconds
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import TransportError

log = logging.getLogger("umbel.client")

ANSWER_SECONDS = 2.0  # for the server's answer to a complete update that is not wanted any more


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
        self._guard = guard
        self._reports = DeadlineReports(code)
        self.transfers = TaskTransfers(code, link, backoff, protection.aggregation, self._note_accepted)
        self._running: RunningTask | None = None  # the last task, for as long as its work may be of use
        self._answering: asyncio.Task[None] | None = None  # runs `_answer` for it
        self._timers: list[asyncio.TimerHandle] = []
        self.named_timeout = 0.0  # the round's, as the server has last named it; 0 if it does not
        self.on_training: Callable[[], None] = lambda: None  # called when a training is accepted, and when it ends
        self._round_seconds = 0.0
        self._leaving = False
        self._repeating: asyncio.Task[None] | None = None  # sends a stored evaluation again
        self._recovering: asyncio.Task[None] | None = None
        self._recounting: asyncio.Task[None] | None = None  # runs after the result was sent, without a time limit

    # ---- the server's messages

    def begin(self, task: pb.Task) -> None:
        """Starts a task, with the work that has been done for it already."""
        now = asyncio.get_running_loop().time()
        last = self._running
        if last is not None and last.is_same(task) and last.may_be_in_sum and self._protection.counts_participations:
            self.drop()  # a server that has lost its state asks for a second sum, which has to be charged
            last = None
        if last is not None and not last.closed and last.is_same(task):
            # It comes again in each new session. The timeout may have been raised since the last one.
            self._update_deadline(last, task.seconds_left, task.grace_seconds, task.timeout_seconds)
            if self._answering is None or self._answering.done():
                self._start(last)
        elif self._leaving:
            return
        elif last is not None and reuse.can_reuse(last.describe_work(), task):
            self._close_task()
            running = RunningTask(task, now + task.seconds_left, last.work)
            if last.is_same(task) and not isinstance(last.reply, pb.Decline):
                # The server has kept it open for longer than this silo knew. A sum's masks can be taken only once.
                running = replace(last, task=task, deadline=running.deadline, closed=False, sent=False)
            self._start(running)
        elif self._protection.has_evaluated(task):
            # This needs no work, so a training for the next round, which is paid for, goes on beside it.
            if self._repeating is not None:
                self._repeating.cancel()
            self._repeating = asyncio.create_task(self._repeat_evaluation(RunningTask(task, now + task.seconds_left)))
        else:
            self.drop()
            self._start(RunningTask(task, now + task.seconds_left, TaskWork(asked_at=now)))

    def wrap_up(self, message: pb.WrapUp) -> None:
        running = self._get_open_task(pb.TRAIN, message.round, message.attempt)
        if running is not None:
            running.wrap_up()

    def extend(self, message: pb.Extension) -> None:
        running = self._get_open_task(message.phase, message.round, message.attempt)
        if running is not None:
            self._update_deadline(running, message.seconds_left, message.grace_seconds, message.timeout_seconds)
            self._reports.announce(running, "has more time")

    def cancel(self, message: pb.Cancel) -> None:
        self._protection.aggregation.cancel(message)
        running = self._running
        if running is not None and running.is_for(message.phase, message.round, message.attempt):
            self._report_if_late(running)
            self._close_and_keep_work(running, keep_running=message.repeats)

    def check_epoch(self, epoch: int) -> None:
        """At a new session, closes the current task if the server has been started again since it gave that task.

        A server that has lost its state has the same epoch. So a device sends no result again that may be in a sum.
        """
        running = self._running
        if running is None:
            return
        if running.task.epoch != epoch or (running.may_have_arrived and self._protection.counts_participations):
            # Servers of pools name no timeout. They do not wait for this silo's work either.
            self._close_and_keep_work(running, keep_running=running.task.timeout_seconds > 0)

    def _get_open_task(self, phase: int, round_: int, attempt: int) -> RunningTask | None:
        running = self._running
        return running if running and not running.closed and running.is_for(phase, round_, attempt) else None

    # ---- between tasks

    async def until_idle(self) -> None:
        """Returns when the current task is answered or closed, and the user's code has returned."""
        while busy := [
            task for task in (self._answering, self._repeating, self._recounting) if task and not task.done()
        ]:
            await asyncio.wait(busy)
        await self._code.idle()

    @property
    def is_answering(self) -> bool:
        """Whether the server still waits for this client's answer to a task."""
        return self._answering is not None and not self._answering.done()

    @property
    def unanswered(self) -> RunningTask | None:
        """The task that is still open, and whose answer the server does not have yet."""
        running = self._running
        return running if running is not None and not running.closed and self.is_answering else None

    @property
    def keeps_work(self) -> bool:
        """Whether a task is open, or there is work in memory for another attempt at it."""
        running = self._running
        if running is None:
            return False
        return running.work.call is not None if running.closed else not (self._answering and self._answering.done())

    # ---- ending a task

    async def leave(self, *, cut_short: bool = True) -> None:
        """Returns when the server has the result of the current work, or does not want it. No new task is started.

        Args:
            cut_short: Whether to stop the training early, and send its partial result. That is also done if a repeat
                would cost the privacy budget of a later round.
        """
        self._leaving = True
        if self._running is not None and (cut_short or not self._protection.can_afford_repeat(self._running.task)):
            self._running.wrap_up()
        if self._answering is not None:
            await asyncio.wait([self._answering])
        if self._running is not None and not self._running.closed:
            await self._protection.aggregation.settled(self._running)

    def _close_and_keep_work(self, running: RunningTask, *, keep_running: bool) -> None:
        """Closes the task, and keeps its work for another attempt: a result always, and a running call if asked to."""
        if running.describe_work().failed or (running.work.result is None and not keep_running):
            self.drop()
        else:
            self._close_task()
            self._set_timers()

    def _close_task(self) -> None:
        """Sends nothing more for the current task. Its work goes on."""
        running = self._running
        if running is None or running.closed:
            return
        running.closed = True
        if self._answering is not None:
            # If the server refuses the update, Cancel may arrive before the answer with the reason.
            if running.sent:
                asyncio.get_running_loop().call_later(ANSWER_SECONDS, self._answering.cancel)
            else:
                self._answering.cancel()

    def drop(self) -> None:
        """Stops the user's code. Nothing is sent, because nobody wants the result."""
        self._close_task()
        if self._running is not None:
            work = self._running.work
            work.drop()
            if work.call is not None:
                work.call.cancel()
        self._running = None
        self._answering = None
        self._set_timers()

    def close(self) -> None:
        self.drop()
        self._reports.close()
        for task in (self._recovering, self._recounting, self._repeating):
            if task is not None:
                task.cancel()

    # ---- time

    def _update_deadline(self, running: RunningTask, seconds_left: float, grace_seconds: float, timeout: float) -> None:
        """Sets a task's deadline and timers from the remaining time that the server has just sent."""
        deadline = asyncio.get_running_loop().time() + seconds_left
        work = running.work
        if deadline > running.deadline + LATE_SECONDS:  # the timeout was raised
            running.task.seconds_left += deadline - running.deadline
            work.due_at = max(work.due_at, deadline)
        running.deadline = deadline
        running.task.grace_seconds = grace_seconds
        # A pool's server does not name the timeout. A training gets at most that.
        self.named_timeout = timeout
        is_training = running.task.phase == pb.TRAIN
        self._round_seconds = timeout or max(self._round_seconds, seconds_left if is_training else 0.0)
        work.round_seconds = max(work.round_seconds, self._round_seconds)
        self._set_timers()

    def _set_timers(self) -> None:
        """Replaces the timers by those that the current task and its work need now."""
        for timer in self._timers:
            timer.cancel()
        self._timers = []
        running = self._running
        if running is None:
            return
        loop = asyncio.get_running_loop()
        work = running.work
        if not running.closed and self._answering is not None and not self._answering.done():
            # The server sends WrapUp too, but the connection may be lost, and a slow upload needs an earlier stop.
            lead = max(running.task.grace_seconds, work.lead_seconds)
            self._timers.append(loop.call_at(running.deadline - lead, running.wrap_up))
            self._timers.append(loop.call_at(running.deadline + LATE_SECONDS, self._expire, running))
        if work.call is not None and not work.call.done():
            self._timers.append(loop.call_at(self._code.hung_at(work), self._replace_hung_work, running))

    def _expire(self, running: RunningTask) -> None:
        """The deadline has passed without a message from the server. If that is down, the round will be tried again."""
        self._report_if_late(running)
        self._close_and_keep_work(running, keep_running=running.task.timeout_seconds > 0)

    def _replace_hung_work(self, running: RunningTask) -> None:
        """Gives up a call that hangs, so that not every further attempt waits for it."""
        was_open = not running.closed
        self.drop()
        if was_open and not self._leaving:
            now = asyncio.get_running_loop().time()
            running.task.seconds_left = running.deadline - now
            self._start(RunningTask(running.task, running.deadline, TaskWork(asked_at=now)))

    def _report_if_late(self, running: RunningTask) -> None:
        """The server closes a round a moment before this clock would. If a result was sent completely, the server's
        answer says whether it came too late."""
        now = asyncio.get_running_loop().time()
        if running.closed or now <= running.deadline - LATE_SECONDS:
            return
        if not self._link.is_up:  # the silo may be fast enough
            log.warning("round %d: the deadline has passed while the server could not be reached", running.task.round)
            return
        if running.upload_began is not None:
            self.transfers.upload_time.missed(now - running.upload_began)
        if not running.sent:
            self._reports.report_missed(running)

    # ---- doing a task

    def _start(self, running: RunningTask) -> None:
        loop = asyncio.get_running_loop()
        task = running.task
        self._running = running
        self._answering = loop.create_task(self._answer(running, self._answering))
        self._answering.add_done_callback(lambda _: self._set_timers())
        # Kept work gets no more time than one task has, or code that hangs would never be ended.
        running.work.due_at = max(running.work.due_at, running.work.asked_at + task.seconds_left)
        self._update_deadline(running, running.deadline - loop.time(), task.grace_seconds, task.timeout_seconds)

    async def _answer(self, running: RunningTask, earlier: asyncio.Task[None] | None) -> None:
        """Gets the task's result, and sends it. ``earlier`` did that for the last task with the same work."""
        loop = asyncio.get_running_loop()
        try:
            if earlier is not None:
                await asyncio.wait([earlier])  # the server's answer to it may be a refusal
            if running.reply is None:
                # A refused result would be refused again, so the work starts anew.
                if running.work.refused:
                    running.work = TaskWork(
                        asked_at=loop.time(), due_at=running.deadline, round_seconds=self._round_seconds
                    )
                await self._make_reply(running)
            if self._leaving and isinstance(running.reply, pb.Decline) and running.reply.reason == pb.DECLINE_ERROR:
                # The signal may have killed the code's processes. The task stays open for the silo's next client.
                log.warning("round %d: the failure is not reported, because the client is ending", running.task.round)
                return
            await self.transfers.send(running)
            running.answered = True
            self._note_progress()
            if not running.closed:
                self._protection.note_answered(running)
            if running.not_eligible and (self._recovering is None or self._recovering.done()):
                self._recovering = loop.create_task(self._declare_when_eligible())
            if running.task.phase == pb.TRAIN and not running.not_eligible:
                self._recounting = loop.create_task(self._recount())
        except TransportError as error:
            log.warning("round %d: %s", running.task.round, error)
        except CodeFault as error:
            self._broken(error)

    async def _repeat_evaluation(self, running: RunningTask) -> None:
        log.info("round %d: the evaluation is kept from an earlier attempt", running.task.round)
        running.reply = await self._protection.repeat_evaluation(running, self._code.transfer)
        try:
            await self.transfers.send(running)
        except TransportError as error:
            log.warning("round %d: %s", running.task.round, error)

    async def _make_reply(self, running: RunningTask) -> None:
        """Sets ``running.reply``: a decline, or the result of a new or a kept call of the user's code."""
        if self._guard is not None and not await self._guard.admits(running, self._code.notices):
            return
        if not await self._protection.admits(running):
            return
        if running.task.phase == pb.TRAIN:
            self.on_training()
        work = running.work
        if work.call is None:
            # A dropped call may still read the buffer into which the model is fetched.
            await self._code.idle()
            loop = asyncio.get_running_loop()
            work.began_at = loop.time()
            await self.transfers.fetch_for(running)
            upload = self.transfers.upload_time.seconds(self._code.transfer.length)
            work.lead_seconds = lead_seconds(running.task.grace_seconds, upload, running.deadline - loop.time())
            work.call = loop.create_task(self._call_code(running))
            work.call.add_done_callback(self._call_ended)
            self._set_timers()
            only_ends_script = 0 < running.task.rounds < running.task.round
            if running.task.phase == pb.TRAIN and not only_ends_script:
                self._reports.announce(running, "starts")
        else:
            self._reports.announce(running, "is kept from an earlier attempt")
        await asyncio.wait([work.call])  # if this is canceled, the call goes on
        reply = await self._protection.seal(running, running.address(work.call.result()), self._code.transfer)
        work.refused |= isinstance(reply, pb.Decline) and reply.reason == pb.DECLINE_OUT_OF_RANGE
        running.reply = reply

    async def _call_code(self, running: RunningTask) -> Reply:
        performing = self._code.perform(running)
        result = await (performing if self._guard is None else self._guard.watch(running, performing))
        if running.task.phase == pb.TRAIN:
            self.on_training()
        running.work.was_stopped = running.work.stopping
        return result

    def _note_accepted(self, running: RunningTask) -> None:
        self._reports.note_accepted(running)
        first_task.note_progress(self._code.folders[0])

    def _note_progress(self) -> None:
        """Notes that a task has ended before the client was told to, so a time limit was not in its way."""
        if not self._leaving:
            first_task.note_progress(self._code.folders[0])

    def _call_ended(self, call: asyncio.Task[Reply]) -> None:
        self._note_progress()
        self._set_timers()
        error = None if call.cancelled() else call.exception()
        if isinstance(error, CodeFault):  # also if no task waits for the call
            self._broken(error)

    async def _recount(self) -> None:
        """Counts the examples, and declares a new number. If the connection is lost, the next session declares it."""
        before = self._code.examples
        try:
            await self._code.count()
        except CodeFault as error:
            if error.why and error.why.code:
                self._broken(error)
            else:
                log.error("%s; keeping the silo's last count", error)
            return
        if self._code.examples not in (before, 0):  # a device without examples disconnects instead
            self._protection.declares(self._code.examples)
            link = await self._link.get()
            with contextlib.suppress(TransportError):
                await link.send(declare(self._code.examples))

    async def _declare_when_eligible(self) -> None:
        """Waits until the silo is eligible again, and then sends Declare, so that it gets tasks again."""
        if self._guard is not None:
            await self._guard.until_eligible()
        link = await self._link.get()
        if self._code.examples:
            with contextlib.suppress(TransportError):
                await link.send(declare(self._code.examples))
