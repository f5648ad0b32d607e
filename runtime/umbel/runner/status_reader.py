"""Reads the ``/status`` of a run's server, with the observer's certificate."""

import json
from dataclasses import dataclass
from pathlib import Path

import aiohttp

from umbel.report import records
from umbel.runner.progress import Status
from umbel.status.decoder import MalformedStatus, decode_status_with
from umbel.wire.credentials import Credentials
from umbel.wire.tls import client_context

TIMEOUT = aiohttp.ClientTimeout(total=5)


@dataclass(frozen=True, slots=True)
class Endpoints:
    """The addresses and the process id of a server."""

    federation: str
    admin: str
    pid: int


def parse_status(data: object) -> Status:
    """Reads the JSON of a server's status, with the whole record of each round. Raises MalformedStatus."""
    return decode_status_with(data, records.parse)


def read_stored(path: Path) -> Status | None:
    """Returns the status that a server has stored at its exit, or None if there is none."""
    try:
        return parse_status(json.loads(path.read_bytes()))
    except OSError, ValueError, MalformedStatus:
        return None


def read_endpoints(path: Path) -> Endpoints | None:
    """Returns None if no server has written the file yet."""
    try:
        data = json.loads(path.read_text("utf-8"))
    except OSError, ValueError:
        return None
    return Endpoints(str(data["federation"]), str(data["admin"]), int(data["pid"]))


class StatusReader:
    """A reader of the server's status, which keeps its connection to the admin port open."""

    def __init__(self, credentials: Credentials, server_name: str) -> None:
        self._credentials = credentials
        self._server_name = server_name
        self._session: aiohttp.ClientSession | None = None

    async def read(self, admin: str) -> Status | None:
        """Returns None if the server cannot be reached now. Raises MalformedStatus."""
        if self._session is None:
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(ssl=client_context(self._credentials), limit=1), timeout=TIMEOUT
            )
        try:
            async with self._session.get(f"{admin}/status", server_hostname=self._server_name) as response:
                return parse_status(await response.json()) if response.status == 200 else None
        except TimeoutError, aiohttp.ClientError, OSError, ValueError:
            return None

    async def close(self) -> None:
        """Close the connection. The next `read` opens a new one, with the certificate that is on disk then."""
        if self._session is not None:
            await self._session.close()
            self._session = None
