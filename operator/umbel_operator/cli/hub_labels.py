"""Finds the hub's `commonLabels` for a command that runs outside the chart's pods."""

from umbel_operator.api import common_labels, names
from umbel_operator.hub.settings import HubSettings
from umbel_operator.kube import LEASE, ApiError, Kube
from umbel_operator.service.health import HEARTBEAT


async def find_hub_labels(kube: Kube) -> dict[str, str]:
    """Returns the labels that the operator notes on its Lease, or none if the caller may not read it.

    Raises:
        ApiError: For any other error of the API server.
    """
    try:
        lease = await kube.get(LEASE, HEARTBEAT, HubSettings().namespace)
        if lease is None:  # the hub is in another namespace
            leases = await kube.list(LEASE, selector=f"{names.MANAGED_BY}=umbel,{names.COMPONENT}=operator")
            lease = next((found for found in leases if _is_operators(found["metadata"])), None)
    except ApiError as error:
        if error.status not in (403, 404):
            raise
        return {}
    return common_labels.from_annotation(lease) if lease else {}


def _is_operators(lease: dict[str, str]) -> bool:
    """An agent can create Leases of any name in its silo's namespace, so those do not count."""
    return lease["name"] == HEARTBEAT and not lease["namespace"].startswith(names.SILO_NAMESPACE)
