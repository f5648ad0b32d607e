"""/healthz fails if the operator's watches are dead, but not if the API server is away. The heartbeat uses a real API
server."""

import asyncio
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from umbel_cluster.api import Api

from umbel_operator.hub import lease
from umbel_operator.kube import Kube
from umbel_operator.service import health

from .operator_process import until
from .proxy import Proxy, kubeconfig_for

pytestmark = pytest.mark.api
NAMESPACE = "heard"
TOLERATED = 24  # heartbeats: one every 5 s, and the next is written two minutes after the first


class Probed:
    """A heartbeat that is written when the test says so, and the result of a probe."""

    def __init__(self, kube: Kube) -> None:
        self.heart = lease.OperatorLease(kube, NAMESPACE)
        self.url = ""

    async def after(self, beats: int) -> int:
        """Writes heartbeats, and returns the status of /healthz."""
        for _ in range(beats):
            await self.heart.beat()
        async with aiohttp.ClientSession() as session, session.get(f"{self.url}/healthz") as answer:
            return answer.status

    async def next_echo(self) -> None:
        last = self.heart.echoed
        await self.comes(lambda: self.heart.echoed > last, "an echo")

    async def comes(self, true: Callable[[], Any], what: str) -> None:
        await asyncio.to_thread(until, true, what, every=0.02)


async def test_a_dead_watch_fails_the_probe_and_a_missing_api_server_does_not(
    api: Api, proxy: Proxy, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    api.kubectl("create", "namespace", NAMESPACE)
    kube = Kube.from_kubeconfig(kubeconfig_for(proxy, tmp_path / "kubeconfig"))
    # The API server's clock has whole seconds, so renewals in quick succession could have the same time.
    monkeypatch.setattr(kube, "now", time.time)
    probed = Probed(kube)
    runner = await health.serve("127.0.0.1", 0, probed.heart.alive, lambda: b"")
    probed.url = "http://{}:{}".format(*runner.addresses[0])
    tasks = [asyncio.create_task(probed.heart.listen())]
    try:
        await probed.comes(lambda: proxy.watches, "a watch")
        await _scene(probed, proxy)
        monkeypatch.setattr(lease, "BEAT_SECONDS", 0.05)
        tasks.append(asyncio.create_task(probed.heart.run()))
        await probed.next_echo()
        await probed.next_echo()
        assert not any(task.done() for task in tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await runner.cleanup()
        await kube.close()


async def _scene(probed: Probed, proxy: Proxy) -> None:
    heart = probed.heart
    await asyncio.gather(probed.next_echo(), heart.beat())
    last = heart.echoed
    with proxy.holding(lambda call: "watch=" in call):
        assert await probed.after(1) == 200  # the API server goes away between this heartbeat and its echo
        proxy.answers += [("/leases/", 500)] * 3 * TOLERATED
        assert await probed.after(3 * TOLERATED) == 200
        assert not proxy.answers
        assert await probed.after(TOLERATED - 1) == 200  # the API server is back, and the watch is not
        assert await probed.after(1) == 503
        assert heart.echoed == last
    await probed.comes(lambda: heart.echoed > last, "an echo again")
    assert await probed.after(0) == 200
