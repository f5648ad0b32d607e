"""How often the agent calls squeue, which computing centres forbid to do in a loop."""

import contextlib
from collections.abc import Collection, Mapping, Sequence

import pytest

from umbel_operator.agent.backends.slurm.queue import Queue
from umbel_operator.agent.backends.slurm.scheduler.base import BatchJob, Unavailable
from umbel_operator.agent.backends.slurm.scheduler.options import JobOptions


class Scheduler:
    """Records the time of each call."""

    def __init__(self) -> None:
        self.now = 0.0
        self.asked: list[float] = []
        self.jobs: list[BatchJob] = []
        self.away = False

    async def queue(self) -> Sequence[BatchJob]:
        self.asked.append(self.now)
        if self.away:
            raise Unavailable("away")
        return self.jobs

    async def submit(self, script: str, options: JobOptions) -> str:
        raise NotImplementedError

    async def history(self, ids: Collection[str]) -> Mapping[str, BatchJob]:
        raise NotImplementedError

    async def cancel(self, id: str, signal: str = "") -> None:
        raise NotImplementedError


async def pass_by(scheduler: Scheduler, queue: Queue, seconds: int) -> None:
    """Asks for the queue every second."""
    for _ in range(seconds):
        scheduler.now += 1
        await queue.jobs()


async def test_an_unchanged_queue_is_read_once_a_minute() -> None:
    scheduler = Scheduler()
    queue = Queue(scheduler, 60, lambda: scheduler.now)
    await pass_by(scheduler, queue, 3600)
    assert len(scheduler.asked) < 65


async def test_after_a_change_the_queue_is_read_again_soon() -> None:
    scheduler = Scheduler()
    queue = Queue(scheduler, 60, lambda: scheduler.now)
    await pass_by(scheduler, queue, 600)
    scheduler.jobs = [BatchJob("1", "RUNNING", "umbel-a")]
    before = len(scheduler.asked)
    await pass_by(scheduler, queue, 60)
    first, *others = scheduler.asked[before:]
    assert [at - first for at in others] == [5, 15, 35]


async def test_after_an_action_the_queue_is_read_at_once_and_soon_again() -> None:
    scheduler = Scheduler()
    queue = Queue(scheduler, 60, lambda: scheduler.now)
    await pass_by(scheduler, queue, 600)
    queue.touched()
    before = len(scheduler.asked)
    await pass_by(scheduler, queue, 16)
    assert [at - 600 for at in scheduler.asked[before:]] == [1, 6, 16]


async def test_a_decision_can_ask_for_the_current_queue() -> None:
    scheduler = Scheduler()
    queue = Queue(scheduler, 60, lambda: scheduler.now)
    await pass_by(scheduler, queue, 600)
    scheduler.jobs = [BatchJob("1", "PENDING", "umbel-a")]
    scheduler.now += 2
    assert await queue.jobs(fresh=True) == (scheduler.jobs[0],)


async def test_a_scheduler_that_does_not_answer_is_not_called_more_often() -> None:
    scheduler = Scheduler()
    queue = Queue(scheduler, 60, lambda: scheduler.now)
    scheduler.away = True
    for _ in range(600):
        scheduler.now += 1
        with pytest.raises(Unavailable, match="away"):
            await queue.jobs()
    assert len(scheduler.asked) < 15


async def test_an_outage_of_the_scheduler_is_over_within_a_minute_of_its_answer() -> None:
    """Between two looks at a quiet queue, the site allows an hour."""
    scheduler = Scheduler()
    queue = Queue(scheduler, 3600, lambda: scheduler.now)
    await pass_by(scheduler, queue, 4 * 3600)
    scheduler.away, before = True, len(scheduler.asked)
    while len(scheduler.asked) < before + 8:
        scheduler.now += 1
        with contextlib.suppress(Unavailable):
            await queue.jobs()
    first, *others = scheduler.asked[before:]
    assert [at - first for at in others] == [5, 15, 35, 75, 135, 195, 255]
    scheduler.away = False
    scheduler.now += 60
    assert await queue.jobs() == ()
