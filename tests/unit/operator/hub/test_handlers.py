"""The daemon that kopf runs for each job."""

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import kopf
import pytest
from unit.operator.api_fake import Clock

from umbel_operator.hub.admin import Unreachable
from umbel_operator.hub.control import handlers
from umbel_operator.hub.control.job_loops import JobLoops
from umbel_operator.hub.control.loop import JobLoop
from umbel_operator.hub.planning.job_stage import LINGER_SECONDS
from umbel_operator.hub.planning.plan import REST_SECONDS
from umbel_operator.hub.settings import HubSettings

JOB = {"metadata": {"name": "a", "namespace": "default", "uid": "u", "resourceVersion": "1"}, "spec": {}}


class Stopped:
    """Replaces kopf's DaemonStopped."""

    def __init__(self) -> None:
        self.event = asyncio.Event()

    def __bool__(self) -> bool:
        return self.event.is_set()

    async def wait(self) -> None:
        await self.event.wait()


class Busy(JobLoop):
    """Its pass ends when ``goes_on`` is set, and wants the next one in an hour."""

    def __init__(self) -> None:
        async def ready() -> None: ...

        watched, metrics = SimpleNamespace(ready=ready), SimpleNamespace(reconciled=lambda *_: None)
        context: Any = SimpleNamespace(silos=watched, clients=watched, polled=set(), metrics=metrics)
        super().__init__(JOB, context)
        self.goes_on, self.at_it, self.ended, self.passes = asyncio.Event(), asyncio.Event(), asyncio.Event(), 0

    async def _guarded_reconcile(self) -> float:
        self.passes += 1
        self.at_it.set()
        await self.goes_on.wait()
        return REST_SECONDS

    async def run(self, stopped: Callable[[], bool]) -> None:
        try:
            await super().run(stopped)
        finally:
            self.ended.set()


def daemon(monkeypatch: pytest.MonkeyPatch, loop: JobLoop) -> Callable[..., Any]:
    found: list[Callable[..., Any]] = []
    monkeypatch.setattr(kopf, "daemon", lambda *_, **__: found.append)
    loops, context = JobLoops(), SimpleNamespace()
    loops.by_uid["u"] = loop
    handlers.registry(loops, context)  # type: ignore[arg-type]
    return found[0]


@pytest.mark.parametrize("given_up", [False, True])
async def test_a_daemon_that_is_stopped_completes_its_pass(monkeypatch: pytest.MonkeyPatch, given_up: bool) -> None:
    """kopf waits for the daemon for a while, and then cancels it."""
    loop, stopped = Busy(), Stopped()
    task = asyncio.create_task(daemon(monkeypatch, loop)(body=JOB, stopped=stopped))
    async with asyncio.timeout(10):
        await loop.at_it.wait()
        stopped.event.set()
        for _ in range(10):  # enough loop turns for the daemon to start waiting for the pass
            await asyncio.sleep(0)
        assert not task.done()
        if given_up:
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
        assert not loop.ended.is_set()
        loop.goes_on.set()
        await loop.ended.wait()
        if not given_up:
            await task
    assert loop.passes == 1


class Ending(JobLoop):
    """``passes``: what each call of `release` returns or raises."""

    def __init__(self, *passes: bool | Exception) -> None:
        super().__init__(JOB, SimpleNamespace())
        self.passes = list(passes)

    async def release(self) -> bool:
        said = self.passes.pop(0) if self.passes else False
        if isinstance(said, Exception):
            raise said
        return said


@pytest.mark.parametrize(
    ("passes", "seconds"),
    [
        ([True], 0),
        ([False, Unreachable("restarting"), False, True], 3),
        ([], LINGER_SECONDS),
        ([False, ValueError("a fault")], 1),
    ],
)
async def test_a_deletion_waits_until_the_silos_have_the_final_model(
    monkeypatch: pytest.MonkeyPatch, passes: list[bool | Exception], seconds: float
) -> None:
    clock = Clock()
    for module in ("time", "asyncio"):
        monkeypatch.setattr(handlers, module, clock)
    loop, began = Ending(*passes), clock.now
    await handlers._release(loop)
    assert clock.now == began + seconds
    assert not loop.passes


@pytest.mark.parametrize("namespace", ["default", "umbel-system"])
async def test_a_job_beside_the_operator_runs_and_is_removed_without_a_finalizer(
    monkeypatch: pytest.MonkeyPatch, namespace: str
) -> None:
    """kopf sets its finalizer on the objects that a daemon or a handler of deletions applies to."""
    applies, events, removed = [], [], []
    for module, name in ((kopf, "daemon"), (kopf.on, "delete")):
        monkeypatch.setattr(module, name, lambda *_, when, **__: lambda _: applies.append(when))
    monkeypatch.setattr(kopf.on, "event", lambda *_, **__: events.append)

    async def list_clients(obj: Any) -> list[str]:
        return ["a client"]

    async def remove(obj: Any, clients: list[str]) -> None:
        removed.append((loop.ended.is_set(), clients))

    loop, loops, parts = Busy(), JobLoops(), SimpleNamespace(list_clients=list_clients, remove=remove)
    loops.by_uid["u"] = loop
    handlers.registry(loops, SimpleNamespace(settings=HubSettings(), reader=parts, executor=parts))  # type: ignore[arg-type]
    own = namespace == "umbel-system"
    assert [when(spec={}, namespace=namespace) for when in applies] == [not own] * 2
    async with asyncio.timeout(10):
        for change in (None, "MODIFIED"):
            await events[-1](type=change, body=JOB, namespace=namespace)
        if own:
            await loop.at_it.wait()
        loop.goes_on.set()
        await events[-1](type="DELETED", body=JOB, namespace=namespace)
    assert (loop.passes, removed, list(loops.by_uid)) == ((1, [(True, ["a client"])], []) if own else (0, [], ["u"]))
