"""The second transport of a job behind a Gateway.

A Gateway sees only the name that a client asks for, and both transports have the same address. So the second one has a
name of its own, which is in the server's certificate and in a route of its own.
"""

from collections.abc import Mapping
from typing import Any

from umbel.wire.pki import server_name


def second_transport(job: Mapping[str, Any]) -> str:
    """Returns the transport that needs a name of its own, or "" if there is none.

    Args:
        job: The FederatedJob as the API server stores it.
    """
    server = job["spec"].get("server") or {}
    behind_gateway = (server.get("expose") or {}).get("type") == "Gateway"
    return "".join((server.get("transports") or ())[1:]) if behind_gateway else ""


def second_name(transport: str, job: str, namespace: str) -> str:
    """Returns the DNS name of the server for clients of its second transport."""
    return f"{transport}.{server_name(job, namespace)}"
