"""Decides which proxy a connection uses, from HTTPS_PROXY and the other usual variables, in upper or lower case.

gRPC reads only the lower-case names, and Python's own functions support no address ranges in NO_PROXY. Both would use a
proxy even for this machine. So all connections of Umbel decide it here.

A password stays in the proxy's URL. gRPC and aiohttp send it, in `grpc.connection`, `http.connection` and the
operator's `tunnel.dial`.
"""

import contextlib
import os
import re
from collections.abc import Mapping
from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit

from umbel.errors import UmbelError

# The first that is set counts. Like curl, Umbel ignores HTTP_PROXY, which web servers set from a request's header.
VARIABLES = ("grpc_proxy", "GRPC_PROXY", "https_proxy", "HTTPS_PROXY", "http_proxy")
NAMES = tuple(name for name in VARIABLES if name.islower())
ENTRY = re.compile(r"(?P<host>\[[^]]*\]|[^:]*):(?P<port>[0-9]+)")


class ProxyError(UmbelError, ValueError):
    """An invalid proxy variable. The text is one line with the variable, the fault and the remedy."""


def proxy_for(host: str, port: int, environment: Mapping[str, str] | None = None) -> str | None:
    """Returns the URL of the proxy for a TLS connection to ``host``, or None for a direct connection. Raises
    ProxyError."""
    given = os.environ if environment is None else environment
    name = variable(given)
    url = given.get(name, "")
    if not url or _is_this_machine(host) or excluded(host, port, given.get("no_proxy") or given.get("NO_PROXY", "")):
        return None
    return checked(name, url if "://" in url else f"http://{url}")


def variable(environment: Mapping[str, str] = os.environ) -> str:
    """Returns the name of the variable that counts, or the usual one if none is set."""
    return next((name for name in VARIABLES if environment.get(name)), "HTTPS_PROXY")


def shown(url: str) -> str:
    """Returns a proxy's host and port, without its password."""
    return urlsplit(url).netloc.rpartition("@")[2]


def checked(name: str, url: str, schemes: tuple[str, ...] = ("http",)) -> str:
    """Returns the proxy's URL from the setting ``name``. Raises ProxyError, which never quotes the URL as libraries do,
    because it may have a password."""
    scheme = url.partition("://")[0].lower()
    if scheme.isalnum() and scheme not in schemes:
        raise ProxyError(f"{name}: Umbel does not support {scheme} proxies; use the form http://host:port")
    with contextlib.suppress(ValueError):
        parts = urlsplit(url)
        has_unescaped_password = "@" in parts.path + parts.query + parts.fragment
        if scheme in schemes and parts.hostname and parts.port != 0 and not has_unescaped_password:
            return url.replace("\\", "%5C")  # as in DOMAIN\user, which aiohttp refuses
    raise ProxyError(
        f"{name}: invalid proxy URL; use the form http://host:port or http://user:password@host:port, and "
        "percent-encode special characters in the password, such as / as %2F"
    )


def excluded(host: str, port: int, listed: str) -> bool:
    """Returns whether NO_PROXY matches ``host`` by name, by a parent domain, or by an address range.

    Args:
        listed: The value of NO_PROXY.
    """
    return any(_matches(host.strip("[]").lower().rstrip("."), port, entry) for entry in listed.split(","))


def _matches(host: str, port: int, entry: str) -> bool:
    entry = entry.strip().lower()
    if entry in ("", "*"):
        return entry == "*"
    with_port = ENTRY.fullmatch(entry)
    if with_port:
        if int(with_port["port"]) != port:
            return False
        entry = with_port["host"]
    entry = entry.strip("[]")
    try:
        return ip_address(host) in ip_network(entry, strict=False)
    except ValueError, TypeError:
        domain = entry.removeprefix("*").lstrip(".")
        return host == domain or host.endswith(f".{domain}")


def _is_this_machine(host: str) -> bool:
    try:
        return ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host.lower() == "localhost"
