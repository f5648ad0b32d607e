"""Requests to the admin port of a job's server, over mutual TLS."""

import json
from collections.abc import Callable
from dataclasses import replace
from ssl import SSLContext
from typing import Any

import aiohttp

from umbel.errors import UmbelError
from umbel.status.decoder import MalformedStatus, decode_status, find_end_warnings
from umbel.wire.pki import server_name
from umbel_operator.hub.observed import ReportedStatus, ServerInstructions

SECONDS = 3.0
UNREPORTED_VERSION = "0.10 or older"  # servers report their version since 0.11


class Unreachable(UmbelError):
    """The server does not answer, or not as expected. The message is one line. As with every error of a reconcile, the
    class's name becomes a condition's reason."""


class NotListening(Unreachable):
    """The connection was refused, as it is until a server that starts has its initial model."""


class Malformed(Unreachable):
    """The server answers, but its status cannot be read."""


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

    async def status(self, address: str, job: str, namespace: str) -> ReportedStatus:
        """Returns the server's status.

        The request also asks the server not to exit after the job's end, because its pod would start it again. And
        it announces that this operator wakes paused silos.

        Args:
            address: The admin port, as host:port.
        """
        try:
            status = decode_status(await self._call("GET", address, "/status?stay=true&wakes=true", job, namespace))
        except MalformedStatus as error:
            raise Malformed(str(error)) from None
        if status.version:
            return status
        # Such a server is refused, unless it has already ended its job.
        return replace(status, version=UNREPORTED_VERSION, end_warnings=find_end_warnings(status.message))

    async def send(self, address: str, job: str, namespace: str, instructions: ServerInstructions) -> None:
        spec = {
            "total": instructions.total,
            "activeDeadlineSeconds": instructions.deadline,
            "updates": instructions.updates,
            "quorum": instructions.quorum,
            "output": instructions.output,
            **instructions.timeouts,
        }
        bodies: dict[str, Any] = {
            "/keys": instructions.keys,
            "/spec": spec,
            "/settings": instructions.settings,
            "/starting?pulling=true" if instructions.is_pulling else "/starting": sorted(instructions.starting),
            "/members": sorted(instructions.members),
            "/requeuing": sorted(instructions.requeuing),
            "/queued": sorted(instructions.queued),
        }
        # This comes last, or a silo that moves between the other two lists would seem to have crashed again.
        if instructions.crashed:
            bodies["/crashed"] = sorted(instructions.crashed)
        for path, body in bodies.items():
            await self._call("PUT", address, path, job=job, namespace=namespace, body=body)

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
                if response.status >= 400:
                    raise Unreachable(f"the server answered {response.status} to {path}")
                return await response.json() if response.status != 204 else None
        except aiohttp.ClientConnectorError as error:  # its own text shows the TLS context as a Python object
            failure = NotListening if isinstance(error.os_error, ConnectionRefusedError) else Unreachable
            raise failure(f"cannot connect to {address}: {error.os_error}") from None
        except aiohttp.ContentTypeError, json.JSONDecodeError, RecursionError:
            raise Malformed("it is not JSON") from None
        except (aiohttp.ClientError, TimeoutError, OSError, ValueError) as error:
            raise Unreachable(str(error) or type(error).__name__) from None
