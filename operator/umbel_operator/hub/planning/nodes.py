"""Chooses the node address by which silos reach a server that is exposed by a port of the hub's nodes. Pure."""

from collections.abc import Iterable, Iterator
from urllib.parse import urlsplit

from umbel_operator.api.conditions import find, seconds
from umbel_operator.hub.observed import Object

NOT_READY_SECONDS = 300.0  # a node is given up when it has not been ready for this long
KINDS = ("ExternalIP", "InternalIP")


def addresses(nodes: Iterable[Object], endpoint: str, now: float) -> tuple[str, ...]:
    """Returns the usable node addresses, with the preferred address first.

    Args:
        endpoint: The URL that silos use now. Its address is kept while its node exists, because a change of the address
            restarts every client.
    """
    nodes = list(nodes)
    ready = [node for node in nodes if _ready(node).get("status") == "True"]
    usable = [address for kind in KINDS for node in ready for address in _addresses_of(node, kind)]
    host = urlsplit(endpoint).hostname
    recent = (node for node in nodes if node not in ready and now - _readiness_changed_at(node) < NOT_READY_SECONDS)
    if host in {address for node in (*ready, *recent) for kind in KINDS for address in _addresses_of(node, kind)}:
        return (str(host), *(address for address in usable if address != host))
    return tuple(usable)


def _addresses_of(node: Object, kind: str) -> Iterator[str]:
    return (entry["address"] for entry in node["status"].get("addresses") or () if entry["type"] == kind)


def _ready(node: Object) -> Object:
    return find(node["status"].get("conditions"), "Ready")


def _readiness_changed_at(node: Object) -> float:
    changed_at = _ready(node).get("lastTransitionTime")
    return seconds(changed_at) if changed_at else 0.0
