"""How often a client of an API server repeats a watch that is refused or interrupted."""

import json
from collections.abc import Callable

import pytest
from aiohttp import web
from unit.operator.api_fake import Clock
from unit.operator.scripted_api import serving

from umbel_operator import kube

TRIES = 12
BOOKMARK = {"type": "BOOKMARK", "object": {"kind": "Silo", "metadata": {"resourceVersion": "8"}}}
EXPIRED = {"type": "ERROR", "object": {"code": 410, "reason": "Expired", "message": "too old resource version"}}


class Enough(Exception):
    """Ends the test after enough calls."""


class Waits(Clock):
    """Time passes while somebody waits. ``Enough`` is raised after a number of waits."""

    def __init__(self) -> None:
        super().__init__()
        self.pauses: list[float] = []

    async def sleep(self, seconds: float) -> None:
        await super().sleep(seconds)
        self.pauses.append(seconds)
        if len(self.pauses) == TRIES:
            raise Enough


def lines(*events: object) -> web.Response:
    return web.Response(text="".join(json.dumps(event) + "\n" for event in events))


async def pauses_of(monkeypatch: pytest.MonkeyPatch, watches: Callable[[Waits, int], web.Response]) -> list[float]:
    """``watches``: the answer to the watch with this number, from 0."""
    clock, asked = Waits(), iter(range(1000))

    async def answer(_: web.Request) -> web.StreamResponse:
        return watches(clock, next(asked))

    async with serving(answer) as api:
        monkeypatch.setattr(kube.kube, "asyncio", clock)
        monkeypatch.setattr(kube.kube, "time", clock)
        with pytest.raises(Enough):
            async for _ in api.watch(kube.SILO):
                pass
    return clock.pauses


def grow(pauses: list[float]) -> bool:
    """Checks that the pauses grow from half a second to half a minute, with jitter."""
    longest = [min(0.5 * 2.0**n, 30.0) for n in range(len(pauses))]
    return all(most / 2 <= pause <= most for pause, most in zip(pauses, longest, strict=True))


@pytest.mark.parametrize(
    "refusal",
    [
        lambda: web.Response(status=403),
        lambda: web.Response(status=410),
        lambda: web.Response(status=429),
        lambda: lines(EXPIRED),
        lambda: lines(),
    ],
    ids=["forbidden", "gone", "throttled", "too old", "ended at once"],
)
async def test_a_watch_that_always_fails_is_tried_less_and_less_often(
    monkeypatch: pytest.MonkeyPatch, refusal: Callable[[], web.Response]
) -> None:
    assert grow(await pauses_of(monkeypatch, lambda _, __: refusal()))


async def test_a_reported_change_resets_the_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses = await pauses_of(monkeypatch, lambda _, n: lines(BOOKMARK) if n == 5 else web.Response(status=403))
    assert grow(pauses[:5])
    assert grow(pauses[5:])


async def test_a_long_watch_resets_the_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    def watch(clock: Waits, number: int) -> web.Response:
        clock.now += 300.0 if number == 5 else 0.0
        return lines() if number == 5 else web.Response(status=403)

    pauses = await pauses_of(monkeypatch, watch)
    assert grow(pauses[:5])
    assert grow(pauses[5:])


async def test_the_servers_retry_after_is_respected(monkeypatch: pytest.MonkeyPatch) -> None:
    busy = {"Retry-After": "90"}
    pauses = await pauses_of(monkeypatch, lambda _, __: web.Response(status=429, headers=busy))
    assert all(90 <= pause <= 135 for pause in pauses)
