"""The operator starts kopf again when kopf gives up after an error."""

import asyncio
from typing import Any

import kopf
import pytest

from umbel.common.backoff import Backoff
from umbel_operator.hub.control import kopf_runner


async def refused() -> None:
    raise PermissionError("401")


async def test_kopf_is_started_again_and_nothing_else_ends_with_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """kopf is faked here; the tests with a real API server use the real one."""
    stop = asyncio.Event()
    others: list[asyncio.Task[Any]] = []

    async def spawn_tasks(**_: Any) -> list[asyncio.Task[Any]]:
        others.append(asyncio.create_task(asyncio.Event().wait()))
        if len(others) == 3:
            stop.set()
        ends = stop.wait() if stop.is_set() else refused()
        return [asyncio.create_task(asyncio.Event().wait()), asyncio.create_task(ends)]

    monkeypatch.setattr(kopf, "spawn_tasks", spawn_tasks)
    monkeypatch.setattr(kopf_runner, "Backoff", lambda: Backoff(0.001, 0.001))
    async with asyncio.timeout(10):
        await kopf_runner.run(kopf.OperatorRegistry(), kopf.OperatorSettings(), stop)
    assert len(others) == 3
    assert not any(task.done() for task in others)
    for task in others:
        task.cancel()
