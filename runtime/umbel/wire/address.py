"""Reads and writes addresses to listen at or to connect to: a host (a name, IPv4 or IPv6) and a port."""

from urllib.parse import urlsplit

from umbel.errors import UmbelError

MAX_PORT = 65535


class AddressError(UmbelError, OSError):
    """An address that cannot be read. The text is one line with the address, the fault and the remedy."""


def parse(given: str, port: int) -> tuple[str, int]:
    """Returns host and port of ``[scheme://]host[:port]``. An IPv6 host loses its brackets.

    ``port`` is returned if the address names none. Raises AddressError.
    """
    parts = urlsplit(given if "://" in given else f"//{given}")
    host = parts.hostname or ""
    if parts.netloc.rpartition("@")[2].count(":") > 1 and not parts.netloc.startswith("["):
        raise AddressError(f"{given}: enclose an IPv6 address in brackets, as in [::1]:{port or 8443}")
    try:
        return host, port if parts.port is None else parts.port
    except ValueError:
        raise AddressError(f"{given}: the port must be a number from 0 to 65535") from None


def split(given: str) -> tuple[str, int]:
    """Returns host and port of ``host:port``; an IPv6 host comes without its brackets. Raises AddressError."""
    host, _, port = given.rpartition(":")
    if not (port.isascii() and port.isdecimal()) or int(port) > MAX_PORT:
        raise AddressError(f"{given}: invalid address; use the form host:port, with a port up to {MAX_PORT}")
    return host.removeprefix("[").removesuffix("]"), int(port)


def join(host: str, port: int) -> str:
    """Returns ``host:port``, with an IPv6 host in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def caller_address(given: str) -> str:
    """Returns a caller's IP address without a port, and without the prefix that IPv4 has on a dual-stack socket."""
    if given.startswith("["):
        given = given[1:].partition("]")[0]
    elif given.count(":") == 1:
        given = given.partition(":")[0]
    return given.removeprefix("::ffff:") if "." in given else given
