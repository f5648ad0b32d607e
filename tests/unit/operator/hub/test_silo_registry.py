"""The operator's view of the Silos. The API server is a mock, since a real one's answers cannot be put in an order."""

import asyncio

import pytest

from umbel_operator.hub.silos.silo_registry import SiloRegistry
from umbel_operator.kube import SILO

BEFORE = {"metadata": {"name": "north"}, "spec": {}}


class SlowAnswer:
    """The Silo changes just after its status was written, and the watch reports that before the write is answered."""

    def __init__(self, change):
        self.change = change
        self.written = asyncio.Event()
        self.reported = asyncio.Event()
        self.answered = asyncio.Event()

    async def watch(self, kind, selector=None):
        if kind != SILO:
            yield "SYNCED", {}
            return
        yield "LISTED", BEFORE
        yield "SYNCED", {}
        await self.written.wait()
        yield self.change, {**BEFORE, "spec": {"suspend": True}}
        self.reported.set()

    async def apply_status(self, body, manager):
        self.written.set()
        await self.reported.wait()
        self.answered.set()
        return {**BEFORE, "status": body["status"]}


@pytest.mark.parametrize(("change", "suspended"), [("MODIFIED", {"north": True}), ("DELETED", {})])
async def test_a_late_answer_does_not_undo_a_suspension_or_a_removal(change, suspended):
    kube = SlowAnswer(change)
    registry = SiloRegistry(kube, lambda _: None)
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(registry.run())
        await kube.answered.wait()
        await registry.ready()
        running.cancel()
    assert {name: silo.suspended for name, silo in registry.silos.items()} == suspended
