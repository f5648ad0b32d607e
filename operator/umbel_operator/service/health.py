"""Serves the probes and the metrics of a process, and has what commands know of the operator's Lease."""

from collections.abc import Callable

from aiohttp import web

from umbel.wire.listening import listen

HEARTBEAT = "umbel-operator"  # the name of the Lease; see `hub/lease.py`
IDLE_SINCE = "umbel.dev/idle-since"  # annotation of the Lease, while its holder has no CA and reconciles nothing
DEAF_SECONDS = 120.0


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
