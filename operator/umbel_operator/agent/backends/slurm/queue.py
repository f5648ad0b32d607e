"""The scheduler's queue as it was seen last.

Computing centers ask their users not to call `squeue` in a loop. So it is called soon after an action or a change, then
after growing pauses, and while nothing happens no more often than the site file allows. If it fails, it is called again
at least once a minute.
"""

import time
from collections.abc import Callable, Sequence

from umbel.common import backoff
from umbel_operator.agent.backends.slurm.scheduler.base import BatchError, BatchJob, BatchScheduler

FIRST_SECONDS = 5.0
FRESH_SECONDS = 2.0  # a result is reused this long, so that the reconciles of several clients share one call
FAILED_SECONDS = 60.0  # the longest pause after a call that has failed


class Queue:
    """The cached view of the scheduler's queue. Two tasks must not use it at the same time.

    Args:
        longest: Seconds between two reads while nothing happens.
    """

    def __init__(self, scheduler: BatchScheduler, longest: float, clock: Callable[[], float] = time.monotonic) -> None:
        self._scheduler = scheduler
        self._first = min(FIRST_SECONDS, longest)
        self._longest = longest
        self._clock = clock
        self._pause = self._first
        self._unchanged_reads = 0  # how many reads in a row have had the same result
        self._read_at: float | None = None
        self._seen: Sequence[BatchJob] | BatchError = ()

    async def jobs(self, *, fresh: bool = False) -> Sequence[BatchJob]:
        """Returns the jobs in the queue.

        Args:
            fresh: Whether the result must be at most two seconds old, because a decision depends on it.

        Raises:
            BatchError: As `BatchScheduler.queue` does. The same error is raised until the scheduler is queried again.
        """
        now = self._clock()
        if self._read_at is None or now - self._read_at >= (FRESH_SECONDS if fresh else self._pause):
            before = self._seen
            first = self._read_at is None
            try:
                self._seen = tuple(await self._scheduler.queue())
            except BatchError as error:
                self._seen = error
            self._read_at = self._clock()
            fails = isinstance(self._seen, BatchError)
            changed = first or (self._seen != before and not (fails and isinstance(before, BatchError)))
            longest = min(self._longest, FAILED_SECONDS) if fails else self._longest
            self._unchanged_reads = 1 if changed else self._unchanged_reads + 1
            self._pause = backoff.pause(self._unchanged_reads, self._first, longest, fixed=1.0)
        if isinstance(self._seen, BatchError):
            raise type(self._seen)(*self._seen.args)  # a new object: a raised one collects tracebacks
        return self._seen

    def touched(self) -> None:
        """Clears the cache, because a job is about to be submitted or canceled."""
        self._read_at = None
        self._pause = self._first
