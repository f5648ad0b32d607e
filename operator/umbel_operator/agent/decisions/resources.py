"""The resources that a client gets: those that the job asks for, else the site's defaults, and never more than its
ceilings. Pure."""

from collections.abc import Mapping

from umbel_operator.agent.settings.site import Pods
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.api.quantity import larger, parse, smaller


def effective(client: FederatedClient, pods: Pods) -> dict[str, dict[str, str]]:
    """Returns the requests and limits of the client's container. Every resource with a ceiling gets a limit, and no
    request exceeds its limit. A limit of 0 counts as none, since Kubernetes would not limit the resource at all. Raises
    ValueError for an invalid quantity."""
    requested = {resource: str(value) for resource, value in (client.resources.get("requests") or {}).items()}
    job_limits = {
        resource: str(value)
        for resource, value in (client.resources.get("limits") or {}).items()
        if _is_device(resource) or parse(value)
    }
    limits = dict(job_limits)
    # A default limit is raised to what the job requests.
    for resource, value in pods.defaults.limits.items():
        limits.setdefault(resource, larger(value, requested.get(resource)))
    # A ceiling stands in for a missing limit, and caps a default. The policy checks the job's own limits against it.
    for resource, value in pods.ceilings.items():
        if resource not in limits and not _is_device(resource):
            limits[resource] = value
        elif resource in limits and resource not in job_limits:
            limits[resource] = smaller(limits[resource], value)
    for resource, value in pods.defaults.requests.items():
        requested.setdefault(resource, value)
    requests = {resource: smaller(value, limits.get(resource)) for resource, value in requested.items()}
    for resource in requests:
        if resource in requested and _is_device(resource):  # Kubernetes requires the two to be equal
            limits.setdefault(resource, requests[resource])
    return {"requests": requests, "limits": limits}


def over_ceiling(client: FederatedClient, ceilings: Mapping[str, str]) -> str | None:
    """Returns the first resource of which the job asks for more than the site allows; None if there is none."""
    for group in ("requests", "limits"):
        for resource, value in sorted((client.resources.get(group) or {}).items()):
            if resource in ceilings and parse(value) > parse(ceilings[resource]):
                return resource
    return None


def whole_cpus(limits: Mapping[str, str]) -> int:
    """Returns a useful number of threads: the whole CPUs of the limit, at least 1."""
    return max(1, int(parse(limits["cpu"]))) if "cpu" in limits else 1


def _is_device(resource: str) -> bool:
    """Whether this is a device such as nvidia.com/gpu. A client gets only the devices that the job asks for."""
    return "/" in resource
