"""Tells a silo's administrator when its work is due, and when it was late. None of this goes to the server."""

import asyncio
import logging
import time

from umbel.client.protocol.running_task import RunningTask
from umbel.client.reporting import explanations, notices
from umbel.client.reporting.lateness import Lateness
from umbel.client.work.user_code import UserCode
from umbel.wire import umbel_pb2 as pb

log = logging.getLogger("umbel.client")

LATE_SECONDS = 1.0  # for a message to arrive, since the server's clock decides when a round closes


class DeadlineReports:
    """Writes to the silo's log, to its notices, and to the counts from which its agent makes metrics."""

    def __init__(self, code: UserCode) -> None:
        self._code = code
        self._lateness = Lateness(code.folders[0])
        self._timing: asyncio.Task[None] | None = None

    def close(self) -> None:
        if self._timing is not None:
            self._timing.cancel()

    def announce(self, running: RunningTask, event: str) -> None:
        """Logs what happens to a task, and when it is due."""
        seconds = max(0.0, running.deadline - asyncio.get_running_loop().time())
        due = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(time.time() + seconds))
        log.info(
            "round %d: the %s %s; due in %.0f s, at %s", running.task.round, _phase_name(running), event, seconds, due
        )

    def note_accepted(self, running: RunningTask) -> None:
        if not running.work.was_late:
            self._lateness.in_time(evaluation=running.task.phase == pb.EVALUATE)

    def report_missed(self, running: RunningTask) -> None:
        """Reports that the task's time was too short."""
        text = explanations.too_slow(running.task, fetching=running.fetching, done=running.reply is not None)
        log.warning("round %d: %s", running.task.round, text)
        self._code.notices.tell(notices.ROUND, text)
        work = running.work
        if work.was_late:  # an earlier attempt has counted it
            return
        work.was_late = True
        self._record_miss(running, needed=None)
        if work.call is not None and not work.call.done():
            self._timing = asyncio.create_task(self._report_needed_time(running))

    async def _report_needed_time(self, running: RunningTask) -> None:
        """Code that cannot be stopped runs on, and so shows how much time it needs at least."""
        await self._code.idle()
        now = asyncio.get_running_loop().time()
        if now > running.deadline + 2 * LATE_SECONDS:
            needed = now - running.work.began_at
            log.warning("round %d: the %s needed at least %.0f s", running.task.round, _phase_name(running), needed)
            self._record_miss(running, needed)

    def _record_miss(self, running: RunningTask, needed: float | None) -> None:
        self._lateness.missed(
            running.task.round,
            evaluation=running.task.phase == pb.EVALUATE,
            allowed_seconds=running.deadline - running.work.asked_at,
            needed_seconds=needed,
        )


def _phase_name(running: RunningTask) -> str:
    return "training" if running.task.phase == pb.TRAIN else "evaluation"
