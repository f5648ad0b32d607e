"""Opens and closes a server's ports: the client ports, the admin port, and the plain HTTP port."""

import asyncio
import json
import os
from collections.abc import Callable
from dataclasses import dataclass
from urllib.parse import urlsplit

from umbel.common import files
from umbel.job import FederatedJob
from umbel.server import endpoints
from umbel.server.operator_control import OperatorControl
from umbel.server.options import Options
from umbel.server.telemetry.logs import Log
from umbel.wire import pki, registry
from umbel.wire.transport import Limits, Listener, Service

STOP_GRACE_SECONDS = 1.0


@dataclass(frozen=True, slots=True)
class Ports:
    """The open ports of a server."""

    listeners: list[Listener]
    admin: endpoints.Endpoint
    plain: endpoints.Endpoint

    @classmethod
    async def open(
        cls,
        options: Options,
        job: FederatedJob,
        members: int,
        service: Callable[[FederatedJob], Service],
        control: OperatorControl,
        exposition: Callable[[float | None], bytes],
        window: int = 0,
    ) -> Ports:
        """Opens all ports of a server.

        Args:
            service: Creates the service from the job as it applies to one transport.
            exposition: Returns the text of ``/metrics``, given the time at which the server's certificate expires.
            window: See `Limits`.

        Raises:
            OSError: An address cannot be bound, or the certificate cannot be read.
            TransportError: A URL has no usable transport.
        """
        limits = Limits(members, options.trust_domain, job.spec.rounds.timeout_seconds, control.keys.admits, window)
        urls = options.listen or [f"{scheme}://0.0.0.0:{port}" for scheme, port in job.spec.server.ports.items()]
        transports = [(registry.transport_for(url), url) for url in urls]
        plain = await endpoints.serve_plain(options.http, lambda: exposition(_expiry(options)))
        admin = await endpoints.serve_admin(
            options.admin, options.credentials, control, operator=options.operator, observer=options.observer
        )
        listeners = [
            await transport.listen(url, service(job.over(urlsplit(url).scheme)), options.credentials, limits)
            for transport, url in transports
        ]
        return cls(listeners, admin, plain)

    def announce(self, options: Options, epoch: int, log: Log) -> None:
        """Writes the addresses to the log and to the file of ``--endpoints``. ``federation`` is the first for
        clients."""
        listening = [listener.address for listener in self.listeners]
        addresses = {"admin": f"https://{self.admin.address}", "http": f"http://{self.plain.address}"}
        log("ready", federation=" ".join(listening), **addresses)
        if options.endpoints:
            body = {"federation": listening[0], **addresses, "listening": listening, "pid": os.getpid(), "epoch": epoch}
            files.replace(options.endpoints, json.dumps(body).encode(), durable=True)

    async def close(self) -> None:
        await asyncio.gather(*(listener.stop(STOP_GRACE_SECONDS) for listener in self.listeners))
        await self.admin.stop()
        await self.plain.stop()


def _expiry(options: Options) -> float | None:
    try:
        return pki.expires_at(options.credentials.certificate)
    except OSError, ValueError:  # the certificate is being renewed
        return None
