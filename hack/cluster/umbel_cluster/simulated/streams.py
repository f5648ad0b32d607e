"""The kubelet's HTTPS server, to which the API server forwards requests for logs and commands in containers.

Commands use the WebSocket protocol that Umbel speaks. `kubectl exec` needs SPDY, and does not work.
"""

import asyncio
import contextlib
import json
import ssl
import threading
from collections.abc import Iterator
from subprocess import DEVNULL, PIPE

from aiohttp import web

from umbel_cluster.pki import Authority

from .container import Container
from .kubelet import Kubelet

STDOUT, STDERR, STATUS = b"\x01", b"\x02", b"\x03"
KUBELET = web.AppKey("kubelet", Kubelet)


def _container(request: web.Request) -> Container:
    container = request.app[KUBELET].find_container(request.match_info["namespace"], request.match_info["pod"])
    if container is None or not container.is_running:
        raise web.HTTPNotFound(text="container not found")
    return container


async def _logs(request: web.Request) -> web.Response:
    return web.Response(body=_container(request).log.read_bytes())


async def _exec(request: web.Request) -> web.WebSocketResponse:
    container = _container(request)
    command = container.exec_command(request.query.getall("command"))
    socket = web.WebSocketResponse(protocols=["v4.channel.k8s.io"])
    await socket.prepare(request)
    process = await asyncio.create_subprocess_exec(
        *command, env=container.environment, stdin=DEVNULL, stdout=PIPE, stderr=PIPE
    )

    async def forward(channel: bytes, stream: asyncio.StreamReader | None) -> None:
        while stream and (block := await stream.read(2**16)):
            with contextlib.suppress(ConnectionError):
                await socket.send_bytes(channel + block)

    receiving = asyncio.create_task(socket.receive())  # answers pings
    await asyncio.gather(forward(STDOUT, process.stdout), forward(STDERR, process.stderr))
    code = await process.wait()
    status = {"status": "Failure", "message": f"exit code {code}"} if code else {"status": "Success"}
    with contextlib.suppress(ConnectionError):
        await socket.send_bytes(STATUS + json.dumps(status).encode())
    await socket.close()
    await receiving
    return socket


@contextlib.contextmanager
def serving(kubelet: Kubelet, authority: Authority) -> Iterator[int]:
    """Yields the server's port on 127.0.0.1. Only clients with a certificate of the cluster may connect."""
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(authority.certificate))
    tls.verify_mode = ssl.CERT_REQUIRED
    tls.load_cert_chain(*authority.issue("kubelet", hosts=["127.0.0.1"]))
    app = web.Application()
    app[KUBELET] = kubelet
    app.router.add_get("/containerLogs/{namespace}/{pod}/{container}", _logs)
    app.router.add_get("/exec/{namespace}/{pod}/{container}", _exec)
    runner = web.AppRunner(app, shutdown_timeout=1, max_line_size=2**20)  # the URL holds the command
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(runner.setup())
        loop.run_until_complete(web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start())
        thread = threading.Thread(target=loop.run_forever)
        thread.start()
        try:
            yield runner.addresses[0][1]
        finally:
            asyncio.run_coroutine_threadsafe(runner.cleanup(), loop).result()
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
