"""The public host name in a server's certificate, for HTTP libraries that can check only the host in their URL."""

from collections.abc import Mapping
from typing import Any


def public_names(job: Mapping[str, Any]) -> list[str]:
    """Returns the public host name for the server's certificate, if the job exposes the HTTP transport.

    The job's author chooses the host, so an internal name is left out. With such a name, the server could impersonate
    another job's server or the join service.

    Args:
        job: The FederatedJob, as the API server returns it.
    """
    server = job["spec"].get("server") or {}
    host = str((server.get("expose") or {}).get("host") or "").lower().rstrip(".")
    is_address = host.rpartition(".")[2].isdecimal()
    if not host or is_address or "*" in host or f".{host}".endswith(".umbel.internal"):
        return []
    return [host] if "http" in (server.get("transports") or ()) else []
