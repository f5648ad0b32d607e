"""Checks before and during a task whether the silo can take part. If not, the task is declined or ended early."""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any

from umbel.client.protocol.running_task import Reply, RunningTask
from umbel.client.reporting.notices import ROUND, Notices
from umbel.wire import umbel_pb2 as pb

log = logging.getLogger("umbel.client")

POLL_SECONDS = 5.0


class EligibilityGuard:
    """The check whether the silo can take part right now.

    ``look`` is called in a thread, and returns a reason against taking part, or None. With ``partial``, a silo that
    stops being eligible during a training sends its finished steps, if the job takes partial updates.
    """

    def __init__(self, look: Callable[[], str | None], *, partial: bool, every: float = POLL_SECONDS) -> None:
        self._look = look
        self._partial = partial
        self._every = every

    async def admits(self, running: RunningTask, notices: Notices) -> bool:
        """Whether this task may begin. If not, it is declined, and a notice says why."""
        reason = await asyncio.to_thread(self._look)
        if reason is not None:
            log.info("round %d: declined, as this silo is not eligible now: %s", running.task.round, reason)
            notices.tell(ROUND, f"is not eligible now: {reason}")
            running.reply = running.declined(pb.DECLINE_NOT_ELIGIBLE)
        return reason is None

    async def watch(self, running: RunningTask, perform: Coroutine[Any, Any, Reply]) -> Reply:
        """Returns the result of `perform`. If the silo stops being eligible, it is a partial update, or a decline.

        After a decline the user's code may still be running; it was told to stop.
        """
        performing = asyncio.ensure_future(perform)
        try:
            reason = await self._until_ineligible(performing)
            if reason is None:
                return performing.result()
            running.work.stop()
            sends_partial = self._partial and running.may_send_partial
            what = "sending the completed work" if sends_partial else "the task is declined"
            log.warning("round %d: this silo is no longer eligible: %s; %s", running.task.round, reason, what)
            reply = await performing if sends_partial else None
            return reply if isinstance(reply, pb.UpdateHeader) else running.declined(pb.DECLINE_NOT_ELIGIBLE)
        finally:
            performing.cancel()

    async def objection(self) -> str | None:
        """Returns why the silo cannot take part now, or None."""
        return await asyncio.to_thread(self._look)

    async def until_eligible(self) -> None:
        """Returns when the silo can take part."""
        while await asyncio.to_thread(self._look) is not None:  # noqa: ASYNC110 - a machine's state is polled
            await asyncio.sleep(self._every)

    async def _until_ineligible(self, performing: asyncio.Future[Reply]) -> str | None:
        """Returns why the silo is not eligible any more, or None if `performing` has ended before that."""
        while not (await asyncio.wait({performing}, timeout=self._every))[0]:
            reason = await asyncio.to_thread(self._look)
            if reason is not None and not performing.done():
                return reason
        return None
