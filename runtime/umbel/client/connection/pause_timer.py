"""Asks the server for a pause once a client has had no task for policy.pauseAfterSeconds.

A client in a batch job also asks without that setting, but only for the case that the job has long been without its
quorum. Its center would otherwise bill one idle allocation after the other until the job's deadline.
"""

import asyncio
import contextlib
import logging
from pathlib import Path

from umbel.client.protocol.current_link import Link
from umbel.client.storage.checkpoints import repeats_epoch
from umbel.client.work.task_runner import TaskRunner
from umbel.common.contracts.protocol_features import PAUSING, PAUSING_IF_STALLED
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import TransportError

log = logging.getLogger("umbel.client")

NOT_OFFERED = (
    "the server does not offer it. Pausing needs a hub, and a synchronous job in which every round asks every silo, "
    "without secure aggregation"
)
REPEATS_EPOCH = "a restart would repeat the script's epoch. To avoid that, iterate over the batches with `script.steps`"
KEEPS_WORK = "it keeps an update that the server may ask for again"
STALL_CHECK_SECONDS = 300.0


class PauseTimer:
    """The idle time of a client. The server agrees to a pause by ending the session; without an answer, it stays.

    Args:
        seconds: How long the client has to be idle. None if it pauses only while the job is stalled.
        state: The silo's state directory.
    """

    def __init__(self, seconds: float | None, tasks: TaskRunner, state: Path) -> None:
        self._seconds = seconds
        self._tasks = tasks
        self._state = state
        self._waiting: asyncio.Task[None] | None = None
        self._logged: set[str] = set()

    def restart(self, link: Link) -> None:
        """Counts from the end of the current task, or from now if there is none."""
        self.stop()
        self._waiting = asyncio.create_task(self._ask_when_idle(link))

    def stop(self) -> None:
        if self._waiting is not None:
            self._waiting.cancel()

    async def _ask_when_idle(self, link: Link) -> None:
        while True:
            await self._tasks.until_idle()
            await asyncio.sleep(self._seconds or STALL_CHECK_SECONDS)
            reason = self._find_reason_to_stay(link) if self._seconds else None
            if reason:
                self._explain(reason)
            stays = bool(reason) or not self._seconds
            if not stays or PAUSING_IF_STALLED in link.features:
                with contextlib.suppress(TransportError):
                    await link.send(pb.ClientMessage(pause=pb.Pause(if_stalled=stays)))

    def _find_reason_to_stay(self, link: Link) -> str | None:
        if PAUSING not in link.features:
            return NOT_OFFERED
        if repeats_epoch(self._state):
            return REPEATS_EPOCH
        return KEEPS_WORK if self._tasks.keeps_work else None

    def _explain(self, reason: str) -> None:
        if reason not in self._logged:
            self._logged.add(reason)
            log.warning("policy.pauseAfterSeconds: this client does not pause, because %s", reason)
