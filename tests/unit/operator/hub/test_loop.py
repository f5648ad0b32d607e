"""What wakes a job's loop, and what a loop waits for."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from umbel_operator.hub.cache.staleness import Stale
from umbel_operator.hub.control.controller import JobController
from umbel_operator.hub.control.loop import JobLoop
from umbel_operator.hub.observed import Observed
from umbel_operator.hub.planning import requeue_intervals
from umbel_operator.hub.planning.plan import JobPlan, SetStatus

from .world import started


def job(generation: int, version: int) -> dict[str, Any]:
    meta = {"name": "a", "namespace": "default", "uid": "u", "generation": generation}
    return {"metadata": {**meta, "resourceVersion": str(version)}, "spec": {}}


def loop_of(obj: dict[str, Any], **context: Any) -> JobLoop:
    shared: Any = SimpleNamespace(**context)
    return JobLoop(obj, shared)


@pytest.mark.parametrize(("generation", "woken"), [(1, False), (2, True)])
async def test_an_edit_that_is_first_seen_in_the_answer_to_a_write_wakes_the_loop(generation: int, woken: bool) -> None:
    """The watch reports the edit later, as a version that is known already."""

    async def execute(*_: Any) -> dict[str, Any]:
        return job(generation, 3)

    loop = loop_of(job(1, 1), executor=SimpleNamespace(execute=execute))
    await loop.controller.execute(JobPlan((SetStatus({}),)))
    loop.controller.offer(job(generation, 2))
    assert await loop._is_woken(0.0) == woken


async def test_an_edit_that_a_watch_reports_during_a_write_is_kept() -> None:
    """The executor's answer may be older, because it records an Event after it has written the status."""
    loops: list[JobLoop] = []

    async def execute(*_: Any) -> dict[str, Any]:
        written = job(1, 2)
        loops[0].controller.offer(job(2, 3))
        return written

    loops.append(loop_of(job(1, 1), executor=SimpleNamespace(execute=execute)))
    await loops[0].controller.execute(JobPlan((SetStatus({}),)))
    assert loops[0].obj == job(2, 3)
    assert await loops[0]._is_woken(0.0)


class Slow(JobController):
    """Waits at each step of a pass. ``at_once``: how many of all controllers use the API server now, and how many have
    at most."""

    at_once: list[int]
    server_answers: asyncio.Event

    async def _use_api_server(self) -> None:
        self.at_once[0] += 1
        self.at_once[1] = max(self.at_once)
        await asyncio.sleep(0)
        self.at_once[0] -= 1

    async def read(self, stale: Stale) -> None:
        await self._use_api_server()

    async def read_server(self) -> None:
        await self.server_answers.wait()

    async def reconcile(self, now: float) -> JobPlan:
        await self._use_api_server()
        return JobPlan(())


def slow(context: Any, at_once: list[int], *, answers: bool) -> JobLoop:
    loop = JobLoop(job(1, 1), context)
    controller = loop.controller = Slow(job(1, 1), context, loop.wake)
    controller.at_once, controller.server_answers = at_once, asyncio.Event()
    if answers:
        controller.server_answers.set()
    return loop


async def test_few_passes_use_the_api_server_at_once() -> None:
    context, at_once = (
        SimpleNamespace(reconciles=asyncio.Semaphore(requeue_intervals.RECONCILES_AT_ONCE), polled=set()),
        [0, 0],
    )
    loops = [slow(context, at_once, answers=True) for _ in range(10 * requeue_intervals.RECONCILES_AT_ONCE)]
    async with asyncio.timeout(10):
        await asyncio.gather(*(loop._reconcile_once() for loop in loops))
    assert at_once == [0, requeue_intervals.RECONCILES_AT_ONCE]


async def test_a_pass_that_waits_for_a_server_holds_up_no_other() -> None:
    context, at_once = SimpleNamespace(reconciles=asyncio.Semaphore(1), polled=set()), [0, 0]
    waiting = asyncio.create_task(slow(context, at_once, answers=False)._reconcile_once())
    async with asyncio.timeout(10):
        await slow(context, at_once, answers=True)._reconcile_once()
    assert not waiting.done()
    waiting.cancel()


@pytest.mark.parametrize(
    ("spec", "status", "used"),
    [
        ({"silos": [{"name": "a"}]}, {}, True),
        ({"silos": [{"name": "b"}]}, {}, False),
        ({"siloSelector": {}}, {}, True),
        ({"silos": [{"name": "b"}]}, {"conditions": [{"type": "SpecAccepted", "status": "False"}]}, True),
    ],
)
def test_which_jobs_may_use_a_silo(spec: dict[str, Any], status: dict[str, Any], used: bool) -> None:
    """A job whose edited spec is refused goes on with the silos that it had."""
    assert loop_of({**job(1, 1), "spec": spec, "status": status}).uses_any({"a"}) == used


async def test_the_deletion_of_a_job_that_has_not_ended_waits_for_no_watch() -> None:
    """The job has no final model, and the watches may never report anything."""

    async def read(*_: Any) -> Observed:
        return Observed()

    async def never() -> None:
        await asyncio.Event().wait()

    watched = SimpleNamespace(ready=never, of=lambda _: frozenset())
    reader = SimpleNamespace(read=read)
    loop = loop_of(job(1, 1), reconciles=asyncio.Semaphore(1), reader=reader, silos=watched, clients=watched)
    async with asyncio.timeout(10):
        assert await loop.release()


@pytest.mark.parametrize(
    ("epoch", "reason", "is_told_again"),
    [(1, "QuorumNotConnected", False), (2, "WaitingForMemberList", True), (1, "WaitingForMemberList", True)],
)
async def test_a_new_server_is_told_its_members_also_on_a_new_volume(
    epoch: int, reason: str, is_told_again: bool
) -> None:
    world = started()
    world.serve("Gathering", epoch=epoch, reason=reason)

    async def status(*_: Any) -> Any:
        return world.server

    controller = loop_of(dict(world.obj), admin=SimpleNamespace(status=status)).controller
    controller.cache.store(Observed(objects=world.objects, pod=world.pod))
    controller.writes.instructions = world.instructions
    await controller.read_server()
    assert (controller.writes.instructions is None) == is_told_again
