"""The operator process starts all its parts, and ends all of them."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from umbel_operator.hub.control import kopf_runner, orphans
from umbel_operator.hub.main import serve
from umbel_operator.hub.settings import HubSettings, JoinSettings
from umbel_operator.kube import ApiError, Object
from umbel_operator.kube.kubeconfig import Access


class Api:
    """An API server that stores single objects and has nothing to list. It answers from the second request on."""

    access = Access("https://hub.example.org")

    def __init__(self) -> None:
        self.requests, self.closed = 0, False
        self.objects: dict[str, Object] = {}

    async def request(self, *_: Any, **__: Any) -> Object:
        self.requests += 1
        if self.requests == 1:
            raise ApiError(0, "Unreachable", "starting")
        return {}

    async def get(self, kind: Any, name: str, *_: Any) -> Object | None:
        return self.objects.get(name)

    async def list(self, *_: Any, **__: Any) -> list[Object]:
        return []

    async def create(self, obj: Object, **_: Any) -> Object:
        self.objects[obj["metadata"]["name"]] = obj
        return {**obj, "metadata": {**obj["metadata"], "resourceVersion": "1"}}

    apply = create

    async def patch(self, _: Any, name: str, *__: Any) -> Object | None:
        return self.objects.get(name)

    def now(self) -> float:
        return 0.0

    async def watch(self, *_: Any, **__: Any) -> AsyncIterator[tuple[str, Object]]:
        yield "SYNCED", {}
        await asyncio.Event().wait()

    async def close(self) -> None:
        self.closed = True


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> asyncio.Event:
    """Is set once kopf would run."""
    event = asyncio.Event()

    async def run(_: Any, __: Any, stop: asyncio.Event) -> None:
        event.set()
        await stop.wait()

    monkeypatch.setattr(kopf_runner, "run", run)
    monkeypatch.setattr("umbel_operator.hub.main.START_PAUSE_SECONDS", 0.0)
    return event


@pytest.mark.parametrize("joining", [None, JoinSettings("127.0.0.1", 0, "https://127.0.0.1:1")])
async def test_it_runs_until_it_is_stopped(started: asyncio.Event, joining: JoinSettings | None) -> None:
    api: Any = Api()
    stop = asyncio.Event()
    async with asyncio.timeout(20):
        before = asyncio.all_tasks()
        running = asyncio.create_task(serve(api, HubSettings(), joining, "127.0.0.1", 0, "0", stop))
        await started.wait()
        await asyncio.sleep(0)
        assert not running.done()
        assert not api.closed
        stop.set()
        await running
    assert api.closed
    assert asyncio.all_tasks() == before, "no part goes on"


async def test_a_part_that_fails_ends_the_operator(monkeypatch: pytest.MonkeyPatch, started: asyncio.Event) -> None:
    async def fails(*_: Any) -> None:
        await started.wait()
        raise RuntimeError("a bug")

    monkeypatch.setattr(orphans, "keep", fails)
    api: Any = Api()
    async with asyncio.timeout(20):
        with pytest.raises(RuntimeError, match="a bug"):
            await serve(api, HubSettings(), None, "127.0.0.1", 0, "0", asyncio.Event())
    assert api.closed


async def test_it_can_be_stopped_while_the_api_server_is_away() -> None:
    api: Any = Api()
    stop = asyncio.Event()
    stop.set()
    async with asyncio.timeout(20):
        await serve(api, HubSettings(), None, "127.0.0.1", 0, "0", stop)
    assert api.closed
