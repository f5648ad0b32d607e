"""The entrance's process. Replicas share nothing, so a silo may open each tunnel at any of them."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from aiohttp import web
from prometheus_client import CollectorRegistry, generate_latest

from umbel.common.files import stamp
from umbel.server.hardening import allow_connections
from umbel.wire.accepting import Accepting
from umbel.wire.listening import listen
from umbel_operator.hub.entrance.directory import Address, Directory
from umbel_operator.hub.entrance.service import EntranceService
from umbel_operator.hub.join import decisions
from umbel_operator.kube import FEDERATED_CLIENT, SECRET, SILO, Kind, Kube
from umbel_operator.service import health, logs

WATCHED = {SILO: "", SECRET: decisions.SECRET, FEDERATED_CLIENT: ""}  # with the only name that it may read
CERTIFICATE_SECONDS = 5.0
STOP_SECONDS = 10.0


@dataclass(frozen=True, slots=True)
class EntranceSettings:
    """The options of ``umbel hub entrance``.

    Attributes:
        listen: The address to which silos connect.
        http: The address for probes and metrics.
        join: The address at which the operator's join service accepts the entrance.
        tls: A folder with tls.crt and tls.key, or None if an ingress terminates the outer TLS.
        proxies: See ``EntranceService``.
    """

    listen: Address
    http: Address
    join: Address
    tls: Path | None = None
    proxies: int = 0


async def serve(kube: Kube, settings: EntranceSettings) -> None:
    """Runs until it is cancelled. Raises OSError if it cannot listen."""
    allow_connections()  # a tunnel takes two files, and many containers begin with a limit of 1,024
    api = urlsplit(kube.access.server)
    registry = CollectorRegistry()
    ready = asyncio.Event()
    directory = Directory(settings.join, (api.hostname or "", api.port or 443))
    service = EntranceService(directory, registry, settings.proxies)
    listed = {kind: asyncio.Event() for kind in WATCHED}
    certified = asyncio.Event()
    context = None if settings.tls is None else ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)

    async def watch(kind: Kind) -> None:
        async for change, obj in kube.watch(kind, name=WATCHED[kind]):
            if change == "SYNCED":
                listed[kind].set()
            else:
                service.review(directory.note(kind.kind, obj, gone=change == "DELETED"))

    async def accept() -> None:
        for event in (*listed.values(), *([certified] if context else [])):  # until then it would refuse silos
            await event.wait()
        await stack.enter_async_context(accepting(runner, settings.listen, context))
        ready.set()
        logs.info("ready")

    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(kube.close)
        probes = await health.serve(*settings.http, lambda: True, lambda: generate_latest(registry), ready.is_set)
        stack.push_async_callback(probes.cleanup)
        runner = web.AppRunner(
            service.application(), access_log=None, keepalive_timeout=75.0, shutdown_timeout=STOP_SECONDS
        )
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        tasks = [asyncio.create_task(work) for work in (*map(watch, WATCHED), accept())]
        if context is not None and settings.tls is not None:
            tasks.append(asyncio.create_task(_follow_certificate(context, settings.tls, certified)))
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)


@contextlib.asynccontextmanager
async def accepting(runner: web.AppRunner, address: Address, context: ssl.SSLContext | None) -> AsyncIterator[int]:
    """Yields the port. Raises OSError. With asyncio's own TLS server, each idle tunnel would take 256 KiB more."""
    with listen(*address, backlog=1024) as listening:
        assert runner.server is not None
        if context is None:
            site = web.SockSite(runner, listening, backlog=1024)
            await site.start()
            stop = site.stop
        else:
            stop = Accepting(listening, context, runner.server).stop
        try:
            yield listening.getsockname()[1]
        finally:
            await stop()


def _load_certificate(context: ssl.SSLContext, folder: Path) -> bool:
    """Returns False, and leaves the context as it is, if the folder has no usable certificate."""
    try:
        for each in (ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), context):  # a failure would spoil the context
            each.load_cert_chain(folder / "tls.crt", folder / "tls.key")
    except OSError as error:
        logs.warning("there is no tls.crt with its tls.key", name=str(folder), error=str(error))
        return False
    return True


async def _follow_certificate(context: ssl.SSLContext, folder: Path, certified: asyncio.Event) -> None:
    """Loads the certificate, and again when it was renewed. Open connections go on."""
    loaded: object = ""
    while True:
        current_stamp = stamp(folder / "tls.crt")
        if current_stamp != loaded and _load_certificate(context, folder):
            loaded = current_stamp
            certified.set()
        await asyncio.sleep(CERTIFICATE_SECONDS)
