"""A real entrance on loopback, in the test's process. The test tells it what its watches would."""

import asyncio
import contextlib
import ssl
from base64 import b64encode
from collections.abc import AsyncIterator
from typing import Any

from aiohttp import web
from cryptography.hazmat.primitives.asymmetric import ec
from prometheus_client import CollectorRegistry

from umbel.wire import pki
from umbel_operator.api import joining, names
from umbel_operator.hub.entrance.directory import Directory
from umbel_operator.hub.entrance.main import accepting
from umbel_operator.hub.entrance.service import EntranceLimits, EntranceService
from umbel_operator.hub.join.decisions import JoinInvitation
from umbel_operator.tunnel.dial import Entrance

LOCAL = "127.0.0.1"
PATIENCE = 60.0
AUTHORITY = pki.Authority.generate()
SERVER = pki.server_name("digits", "default")


class Hub:
    """``ports``: of the targets, each of which says its name and then returns what it gets."""

    def __init__(self, ports: dict[str, int], limits: EntranceLimits | None, proxies: int) -> None:
        self.ports, self.port, self.url = ports, 0, ""
        self.registry = CollectorRegistry()
        self.directory = Directory((LOCAL, ports["join"]), (LOCAL, ports["api"]))
        self.service = EntranceService(self.directory, self.registry, proxies, limits)

    def tell(self, kind: str, silo: str, name: str, *, gone: bool = False, **fields: Any) -> None:
        meta = {"name": name, "namespace": names.silo_namespace(silo), **fields.pop("metadata", {})}
        self.service.review(self.directory.note(kind, {"metadata": meta, **fields}, gone=gone))

    def admit(self, silo: str, key: ec.EllipticCurvePrivateKey | None = None) -> Entrance:
        key = key or ec.generate_private_key(ec.SECP256R1())
        data = JoinInvitation("hash", 0.0, joining.public_part(key.public_key())).data()
        self.tell("Silo", silo, silo)
        self.tell("Secret", silo, "umbel-join", data={k: b64encode(v.encode()).decode() for k, v in data.items()})
        return Entrance(self.url, AUTHORITY.bundle.decode(), silo, key)

    def give_job(self, silo: str, server: str = SERVER, port: int = 0) -> None:
        inside = {"annotations": {names.SERVER_ADDRESS: f"{LOCAL}:{port or self.ports[SERVER]}"}}
        spec = {"server": {"name": server, "url": f"grpcs://{LOCAL}:{self.ports['api']}"}}  # an author's choice
        self.tell("FederatedClient", silo, server, metadata=inside, spec=spec)

    @property
    def stranger(self) -> Entrance:
        return Entrance(self.url, AUTHORITY.bundle.decode())

    def count(self, name: str, **labels: str) -> float | None:
        return self.registry.get_sample_value(f"fl_entrance_{name}", labels)


@contextlib.asynccontextmanager
async def echo(name: str) -> AsyncIterator[int]:
    tasks: set[asyncio.Task[None]] = set()

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            writer.write(name.encode())
            while data := await reader.read(1 << 16):
                writer.write(data)
                await writer.drain()

    listening = await asyncio.start_server(lambda *both: tasks.add(asyncio.create_task(answer(*both))), LOCAL, 0)
    try:
        yield listening.sockets[0].getsockname()[1]
    finally:
        listening.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@contextlib.asynccontextmanager
async def serving(
    limits: EntranceLimits | None = None, proxies: int = 0, context: ssl.SSLContext | None = None
) -> AsyncIterator[Hub]:
    async with contextlib.AsyncExitStack() as stack, asyncio.timeout(PATIENCE):
        ports = {name: await stack.enter_async_context(echo(name)) for name in ("join", "api", SERVER)}
        hub = Hub(ports, limits, proxies)
        runner = web.AppRunner(hub.service.application(), access_log=None)
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        hub.port = await stack.enter_async_context(accepting(runner, (LOCAL, 0), context))
        hub.url = f"wss://localhost:{hub.port}" if context else f"ws://{LOCAL}:{hub.port}"
        yield hub
