"""Requests to an API server that is too busy."""

import pytest
from aiohttp import web
from unit.operator.api_fake import Clock
from unit.operator.scripted_api import serving

from umbel_operator import kube

POD = "/api/v1/namespaces/default/pods/a"


async def ask(monkeypatch: pytest.MonkeyPatch, busy: int) -> tuple[object, float]:
    """Returns the answer and the seconds that it took. The first ``busy`` requests are answered with 429."""
    clock, asked = Clock(), iter(range(1000))

    async def answer(_: web.Request) -> web.StreamResponse:
        if next(asked) < busy:
            return web.json_response({"reason": "TooManyRequests"}, status=429, headers={"Retry-After": "3"})
        return web.json_response({"metadata": {"name": "a"}})

    async with serving(answer) as api:
        monkeypatch.setattr(kube.kube, "asyncio", clock)
        began = clock.now
        return await api.request("GET", POD, params={"watch": "no"}), clock.now - began


async def test_a_request_is_repeated_when_the_server_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    found, seconds = await ask(monkeypatch, busy=2)
    assert found == {"metadata": {"name": "a"}}
    assert 6 <= seconds <= 9


async def test_a_server_that_stays_busy_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(kube.ApiError, match="429 TooManyRequests"):
        await ask(monkeypatch, busy=100)


async def test_the_time_is_the_servers() -> None:
    async def answer(_: web.Request) -> web.StreamResponse:
        return web.json_response({}, headers={"Date": "Fri, 15 Jan 2027 08:00:00 GMT"})

    async with serving(answer) as api:
        await api.request("GET", POD, params={"watch": "no"})
        assert api.now() == pytest.approx(1_800_000_000, abs=60)
