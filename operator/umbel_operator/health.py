"""The operator's liveness check: a heartbeat is written, and has to come back on a watch.

A process whose watches have silently died still answers a simple probe, but it does not pass this check.
"""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import time
from collections.abc import Callable

from aiohttp import web

from umbel.wire.listening import listen
from umbel_operator import names
from umbel_operator.kube import LEASE, ApiError, Kube
from umbel_operator.kube.kubeconfig import AccessError

BEAT_SECONDS = 20.0
DEAF_SECONDS = 120.0
HEARTBEAT = "umbel-operator"


class Heartbeat:
    """A Lease in the operator's namespace that is written every ``BEAT_SECONDS``.

    ``echoed``: when the watch last returned the newest heartbeat, by the monotonic clock.
    """

    def __init__(self, kube: Kube, namespace: str) -> None:
        self._kube = kube
        self._namespace = namespace
        self._sent = ""
        self._heard = ""
        self._unheard = 0  # how many heartbeats the API server has accepted since the last one that came back
        self.echoed = time.monotonic()

    async def run(self) -> None:
        while True:
            await self.beat()
            await asyncio.sleep(BEAT_SECONDS)

    async def beat(self) -> None:
        self._sent = datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        lease = {
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {
                "name": HEARTBEAT,
                "namespace": self._namespace,
                "labels": {names.MANAGED_BY: "umbel", names.COMPONENT: "operator"},
            },
            "spec": {"holderIdentity": HEARTBEAT, "leaseDurationSeconds": int(DEAF_SECONDS), "renewTime": self._sent},
        }
        with contextlib.suppress(ApiError, AccessError):
            await self._kube.apply(lease, manager=names.HUB_MANAGER)
            if self._heard != self._sent:
                self._unheard += 1

    async def listen(self) -> None:
        """Watches the Lease, forever."""
        selector = f"{names.COMPONENT}=operator"
        async for change, item in self._kube.watch(LEASE, self._namespace, selector=selector):
            if change != "SYNCED" and (item.get("spec") or {}).get("renewTime") == self._sent:
                self._heard = self._sent
                self._unheard = 0
                self.echoed = time.monotonic()

    def alive(self) -> bool:
        """Returns False if the heartbeats of more than ``DEAF_SECONDS`` were written and none has come back. They are
        counted, not timed, because an outage of the API server is no reason for a restart, however long it lasts."""
        return self._unheard * BEAT_SECONDS <= DEAF_SECONDS


async def serve(
    host: str, port: int, alive: Callable[[], bool], text: Callable[[], bytes], ready: Callable[[], bool] | None = None
) -> web.AppRunner:
    """Serves ``/healthz``, ``/readyz`` and ``/metrics`` until the runner is cleaned up. Raises OSError if the port is
    in use."""

    async def healthz(_: web.Request) -> web.Response:
        good = alive()
        return web.Response(text="ok\n" if good else "stuck\n", status=200 if good else 503)

    async def readyz(_: web.Request) -> web.Response:
        good = (ready or alive)()
        return web.Response(text="ok\n" if good else "not ready\n", status=200 if good else 503)

    async def numbers(_: web.Request) -> web.Response:
        return web.Response(body=text(), headers={"Content-Type": "text/plain; version=0.0.4; charset=utf-8"})

    app = web.Application()
    app.add_routes([web.get("/healthz", healthz), web.get("/readyz", readyz), web.get("/metrics", numbers)])
    listening = listen(host, port)
    runner = web.AppRunner(app, access_log=None, handle_signals=False)
    await runner.setup()
    await web.SockSite(runner, listening).start()
    return runner
