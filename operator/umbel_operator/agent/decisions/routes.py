"""Finds out which servers the silo's clients may reach through the outlet. Pure."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from umbel.wire.pki import server_name
from umbel_operator.agent.values.federatedclient import ServerAddress
from umbel_operator.api import names

DEFAULT_PORTS = {"grpcs": 8443, "https": 443}


@dataclass(frozen=True, slots=True)
class RouteAddress:
    """The host and the port of a server that the outlet may connect to."""

    host: str
    port: int


# By the name in the server's certificate: its address, or the addresses of the pods that may reach it through the
# entrance, which knows where it is.
Routes = dict[str, RouteAddress | frozenset[str]]


def permits(table: Routes, name: str, caller: str) -> bool:
    """Returns whether a caller may reach the server called ``name``.

    Args:
        caller: The IP address from which the connection comes.
    """
    route = table.get(name, frozenset())
    return isinstance(route, RouteAddress) or caller in route


def routes_of_pods(pods: Iterable[Mapping[str, Any]]) -> Routes:
    """Lets each pod reach the server of its own job. A pod may keep listing an address that a newer one has got."""
    server_by_ip: dict[str, str] = {}
    for pod in sorted(pods, key=lambda pod: pod["metadata"]["creationTimestamp"]):
        labels = pod["metadata"]["labels"]
        status = pod.get("status") or {}
        if status.get("phase") not in ("Succeeded", "Failed") and labels.keys() >= {names.JOB, names.JOB_NAMESPACE}:
            name = server_name(labels[names.JOB], labels[names.JOB_NAMESPACE])
            server_by_ip |= {entry["ip"]: name for entry in status.get("podIPs") or ()}
    return {name: frozenset(ip for ip in server_by_ip if server_by_ip[ip] == name) for name in server_by_ip.values()}


def address(server: ServerAddress) -> RouteAddress | None:
    """Returns None if the URL has no host, or a scheme without TLS."""
    try:
        parts = urlsplit(server.url)
        port = parts.port or DEFAULT_PORTS[parts.scheme]
    except ValueError, KeyError:
        return None
    return RouteAddress(parts.hostname, port) if parts.hostname else None


def through_outlet(server: ServerAddress, outlet: str) -> ServerAddress:
    """Returns the server with the outlet's address. Its name stays, so the client still checks the server's
    certificate."""
    return ServerAddress(f"{urlsplit(server.url).scheme}://{outlet}", server.name)
