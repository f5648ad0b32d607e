"""Requests to the admin port of a job's server, over mutual TLS."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from ssl import SSLContext
from typing import Any

import aiohttp

from umbel.common.contracts.pinned_keys import NO_KEY
from umbel.errors import UmbelError
from umbel.wire.pki import server_name
from umbel_operator.hub.observed import ServerInstructions
from umbel_operator.hub.round_times import COUNTDOWNS

SECONDS = 3.0
# The fields of /status that a reconcile reads. The others change all the time.
READ = (
    "uid",
    "epoch",
    "phase",
    "reason",
    "warnings",
    "message",
    "round",
    "attempt",
    "total",
    "editable",
    "history",
    "initial",
    "curve",
    "gains",
    "metrics",
    "model",
    "output",
    "copying",
    "handedOver",
    "preparing",
    "privacy",
    "silos",
    "queued",
    "devices",
)


class Unreachable(UmbelError):
    """The server does not answer, or not as expected. The message is one line."""


class Unknown(Unreachable):
    """The server does not know the path. As with every error of a reconcile, the class's name becomes a condition's
    reason."""


class NotListening(Unreachable):
    """The connection was refused, as it is until a server that starts has its initial model."""


class Admin:
    """The operator's client for the admin ports of the jobs' servers.

    ``context`` returns the current TLS context of the operator. Every method raises Unreachable.
    """

    def __init__(self, context: Callable[[], SSLContext]) -> None:
        self._context = context
        self._session: aiohttp.ClientSession | None = None

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()

    async def status(self, address: str, job: str, namespace: str) -> dict[str, Any]:
        """Returns the fields of ``/status`` that a reconcile reads, and the server's countdowns.

        The request also asks the server not to exit after the job's end, because its pod would start it again. And
        it announces that this operator wakes paused silos. An earlier version of the server ignores both.

        Args:
            address: The admin port, as host:port.
        """
        status = await self._call("GET", address, "/status?stay=true&wakes=true", job, namespace)
        return {name: status[name] for name in (*READ, *COUNTDOWNS) if name in status}

    async def send(self, address: str, job: str, namespace: str, instructions: ServerInstructions) -> None:
        members = instructions.members
        try:
            await self._call("PUT", address, "/keys", job=job, namespace=namespace, body=instructions.keys)
        except Unknown:  # an earlier version, which can shut out a silo only as a whole
            members -= {silo for silo, pin in instructions.keys.items() if pin == NO_KEY}
        spec = {
            "total": instructions.total,
            "activeDeadlineSeconds": instructions.deadline,
            "updates": instructions.updates,
            "quorum": instructions.quorum,
            "output": instructions.output,
            **instructions.timeouts,
        }
        await self._call("PUT", address, "/spec", job=job, namespace=namespace, body=spec)
        with contextlib.suppress(Unknown):  # an earlier version, in which no silo has settings of its own
            await self._call("PUT", address, "/settings", job=job, namespace=namespace, body=instructions.settings)
        with contextlib.suppress(Unknown):  # an earlier version, which waits only for gatherSeconds
            await self._call(
                "PUT", address, "/starting", job=job, namespace=namespace, body=sorted(instructions.starting)
            )
        await self._call("PUT", address, "/members", job=job, namespace=namespace, body=sorted(members))
        with contextlib.suppress(Unknown):  # an earlier version, whose rounds do not wait for queued silos
            requeuing = sorted(instructions.requeuing)
            await self._call("PUT", address, "/requeuing", job=job, namespace=namespace, body=requeuing)
        with contextlib.suppress(Unknown):  # an earlier version, which does not know of queues
            await self._call("PUT", address, "/queued", job=job, namespace=namespace, body=sorted(instructions.queued))
            # This comes last, or a silo that moves between the other two lists would seem to have crashed again.
            if instructions.crashed:
                crashed = sorted(instructions.crashed)
                await self._call("PUT", address, "/crashed", job=job, namespace=namespace, body=crashed)

    async def _call(self, method: str, address: str, path: str, job: str, namespace: str, body: Any = None) -> Any:
        if self._session is None:
            # The server takes one request per connection, so that it checks the certificate of each.
            self._session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(force_close=True, limit=64))
        try:
            async with self._session.request(
                method,
                f"https://{address}{path}",
                json=body,
                ssl=self._context(),
                server_hostname=server_name(job, namespace),
                timeout=aiohttp.ClientTimeout(total=SECONDS),
            ) as response:
                if response.status == 404:
                    raise Unknown(f"the server knows no {path}")
                if response.status >= 400:
                    raise Unreachable(f"the server answered {response.status} to {path}")
                return await response.json() if response.status != 204 else None
        except aiohttp.ClientConnectorError as error:  # its own text shows the TLS context as a Python object
            failure = NotListening if isinstance(error.os_error, ConnectionRefusedError) else Unreachable
            raise failure(f"cannot connect to {address}: {error.os_error}") from None
        except (aiohttp.ClientError, TimeoutError, OSError, ValueError) as error:
            raise Unreachable(str(error) or type(error).__name__) from None
