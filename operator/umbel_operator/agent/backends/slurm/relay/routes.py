"""Finds out which servers the silo's clients may reach through the relay. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from urllib.parse import urlsplit

from umbel_operator.agent.backends.local.directory import ClientFolder
from umbel_operator.agent.federatedclient import ServerAddress

DEFAULT_PORTS = {"grpcs": 8443, "https": 443}


@dataclass(frozen=True, slots=True)
class RouteAddress:
    """The host and the port of a server that the relay may connect to."""

    host: str
    port: int


Routes = dict[str, RouteAddress]


def routes(folders: Iterable[ClientFolder]) -> Routes:
    """Returns addresses by the names in the servers' certificates. They are taken from the recorded starts, because a
    client that is being stopped may still send its work."""
    starts = [kept.start for kept in folders if kept.start is not None and not kept.start.refused]
    found = ((start.server.name.lower(), address(start.server)) for start in starts)
    return {name: where for name, where in found if where is not None}


def address(server: ServerAddress) -> RouteAddress | None:
    """Returns None if the URL has no host, or a scheme without TLS."""
    try:
        parts = urlsplit(server.url)
        port = parts.port or DEFAULT_PORTS[parts.scheme]
    except (ValueError, KeyError):
        return None
    return RouteAddress(parts.hostname, port) if parts.hostname else None


def relayed(server: ServerAddress, relay: str) -> ServerAddress:
    """Returns the server with the relay's address. Its name stays, so the client still checks the server's
    certificate."""
    return ServerAddress(f"{urlsplit(server.url).scheme}://{relay}", server.name)
