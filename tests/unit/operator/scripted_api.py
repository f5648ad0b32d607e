"""An HTTP server that gives the answers of an API server in a fixed order."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from aiohttp import web

from umbel_operator import kube
from umbel_operator.kube.kubeconfig import Access

Answer = Callable[[web.Request], Awaitable[web.StreamResponse]]


@asynccontextmanager
async def serving(watches: Answer) -> AsyncIterator[kube.Kube]:
    async def answer(request: web.Request) -> web.StreamResponse:
        if "watch" in request.query:
            return await watches(request)
        return web.json_response({"metadata": {"resourceVersion": "7"}, "items": []})

    app = web.Application()
    app.router.add_get("/{path:.*}", answer)
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    host, port = runner.addresses[0][:2]
    api = kube.Kube(lambda: Access(f"http://{host}:{port}"))
    try:
        yield api
    finally:
        await api.close()
        await runner.cleanup()
