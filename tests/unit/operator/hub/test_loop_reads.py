"""How often a job is read although no watch reports a change, and when that causes a decision."""

import asyncio
from collections.abc import Container
from types import SimpleNamespace
from typing import Any

import pytest

from umbel.status import job_reasons as reasons
from umbel_operator.api import names
from umbel_operator.hub.cache.staleness import Stale
from umbel_operator.hub.cache.trim import trimmed
from umbel_operator.hub.control import controller, loop
from umbel_operator.hub.control.loop import JobLoop
from umbel_operator.hub.control.turn_queue import TurnQueue
from umbel_operator.hub.observed import Key, Object, Observed, key
from umbel_operator.hub.planning.plan import REST_SECONDS, JobPlan
from umbel_operator.hub.planning.requeue_intervals import ADDRESS_SECONDS, NO_POD_SECONDS, POD_SECONDS, READ_SECONDS

CONFIG = {
    "apiVersion": "v1",
    "kind": "ConfigMap",
    "metadata": {"name": "a-server", "namespace": "default", "annotations": {names.DIGEST: "0"}},
    "data": {"job.json": "{}"},
}
CLIENT = {
    "apiVersion": "umbel.dev/v1alpha1",
    "kind": "FederatedClient",
    "metadata": {"name": "a", "namespace": "umbel-silo-a", "annotations": {names.DIGEST: "0"}},
    "spec": {"silo": "a"},
    "status": {},
}


class Watched(JobLoop):
    """The loop of a job that has all its objects; ``pod`` is its server's. No watch reports anything, and time passes
    only while the loop waits. ``reads`` and ``decisions`` are counted, and each read takes ``slow`` seconds."""

    def __init__(
        self, monkeypatch: pytest.MonkeyPatch, pod: Object | None, reason: str = "", slow: float = 0.0, **spec: Any
    ) -> None:
        meta = {"name": "a", "namespace": "default", "uid": "u", "generation": 1, "resourceVersion": "1"}
        conditions = [{"type": reasons.PROGRESSING, "status": "True", "reason": reason}]
        context: Any = SimpleNamespace(
            reconciles=asyncio.Semaphore(1),
            polled=set(),
            settings=None,
            turns=TurnQueue(lambda _: None),
            silos=SimpleNamespace(silos={}),
            clients=SimpleNamespace(of=lambda _: frozenset({("umbel-silo-a", "a")})),
            ca=SimpleNamespace(certificates=lambda *_: ({}, {}), tls=lambda *_: None, bundle=""),
            reader=SimpleNamespace(read=self._read),
            executor=SimpleNamespace(execute=self._execute),
        )
        super().__init__({"metadata": meta, "spec": spec, "status": {"conditions": conditions}}, context)
        self.pod, self.slow, self.now, self.reads, self.decisions = pod, slow, 1000.0, 0, 0
        self.object_reads = 0
        clock = lambda: self.now  # noqa: E731
        for module in (controller, loop):
            monkeypatch.setattr(module, "time", SimpleNamespace(time=clock, monotonic=clock))
        monkeypatch.setattr(controller, "reconcile", self._reconcile)

    async def _read(self, _: Object, before: Observed, stale: Stale, __: Any, applied: Container[Key]) -> Observed:
        self.reads += 1
        self.object_reads += stale.objects
        self.now += self.slow
        read = lambda live: trimmed(live, key(live) not in applied)  # noqa: E731
        objects = {key(CONFIG): read(CONFIG)} if stale.objects else before.objects
        clients = {"a": read(CLIENT)} if stale.clients is None else before.clients
        pod = before.pod if not stale.pod else None if self.pod is None else dict(self.pod)
        return Observed(objects, pod, clients=clients)

    async def _execute(self, obj: Object, *_: Any) -> Object:
        return obj

    def _reconcile(self, *_: Any) -> JobPlan:
        self.decisions += 1
        return JobPlan(again=REST_SECONDS, settled=(key(CONFIG), key(CLIENT)))

    async def _is_woken(self, seconds: float) -> bool:
        self.now += seconds
        return False

    async def during(self, seconds: float) -> tuple[int, int]:
        """Lets the loop run for so long, and returns the number of reads and of decisions."""
        before, end = (self.reads, self.decisions), self.now + seconds
        while (after := await self._reconcile_once()) + self.now < end:
            await self._wait(after, 0.0)
        self.now = end
        return self.reads - before[0], self.decisions - before[1]


def server(ready: str, state: str = "waiting", **spec: str) -> Object:
    status = {"conditions": [{"type": "Ready", "status": ready}], "containerStatuses": [{"state": {state: {}}}]}
    return {"metadata": {}, "spec": spec, "status": status}


WITHOUT_NODE, STARTING = server("False"), server("False", nodeName="a")
RUNNING = server("True", "running", nodeName="a")


@pytest.mark.parametrize(
    ("pod", "reason", "every"),
    [
        (STARTING, "", POD_SECONDS),
        (WITHOUT_NODE, "", READ_SECONDS),
        (RUNNING, "", READ_SECONDS),
        (None, "", NO_POD_SECONDS),
        (RUNNING, reasons.WAITING_FOR_ENDPOINT, ADDRESS_SECONDS),
        (WITHOUT_NODE, reasons.WAITING_FOR_ENDPOINT, ADDRESS_SECONDS),
    ],
)
async def test_a_read_causes_a_decision_only_if_something_has_changed(
    monkeypatch: pytest.MonkeyPatch, pod: Object | None, reason: str, every: float
) -> None:
    job = Watched(monkeypatch, pod, reason)
    assert await job.during(every / 2) == (1, 1)
    assert await job.during(4 * every) == (4, 0)
    job.pod = {**(pod or STARTING), "changed": True}
    assert (await job.during(READ_SECONDS))[1] == 1
    job.wake()
    assert (await job.during(0.5))[1] == 1
    assert (await job.during(REST_SECONDS))[1] == 1, "time alone may change something"


@pytest.mark.parametrize("pod", [STARTING, None])
async def test_a_suspended_job_is_read_only_while_its_pod_remains(
    monkeypatch: pytest.MonkeyPatch, pod: Object | None
) -> None:
    """The pod may be on a node that does not answer."""
    job = Watched(monkeypatch, pod, suspend=True)
    reads, decisions = await job.during(REST_SECONDS / 2)
    assert reads == decisions == (REST_SECONDS / 2 / POD_SECONDS if pod else 1), "the cache is cleared between them"


async def test_slow_reads_leave_time_for_other_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    job = Watched(monkeypatch, None, reasons.WAITING_FOR_ENDPOINT, slow=2 * ADDRESS_SECONDS)
    reads, _ = await job.during(18 * ADDRESS_SECONDS)
    assert reads == 6


async def test_the_volume_is_read_once_when_no_node_takes_the_pod(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is one of the job's objects, and its deletion may be the cause."""
    job = Watched(monkeypatch, STARTING)
    await job.during(POD_SECONDS / 2)
    job.pod = {**WITHOUT_NODE, "status": {"conditions": [{"type": "PodScheduled", "status": "False"}]}}
    before = job.object_reads
    await job.during(4 * POD_SECONDS)
    assert job.object_reads == before + 1
