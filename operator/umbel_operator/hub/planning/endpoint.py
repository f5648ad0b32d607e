"""Finds the address at which silos reach a job's server. Pure."""

from collections.abc import Iterable, Mapping
from urllib.parse import urlsplit

from umbel.job import FederatedJob
from umbel.wire.address import join
from umbel_operator.api import names
from umbel_operator.hub.manifests.pod import ADMIN, FEDERATION
from umbel_operator.hub.observed import Key, Object, Observed

GATEWAY_PORT = 443
NO_ROUTES = "the kind TLSRoute, which this cluster does not have; install the Gateway API 1.5 or newer"


def endpoint(job: FederatedJob, observed: Observed, before: str = "") -> tuple[str | None, str]:
    """Returns the server's URL or None, and what the URL is waiting for, if anything.

    A client checks the server's name, not its address.

    Args:
        before: The URL that silos use now. Its host is kept as long as it is listed, because a change of the host
            restarts every client.
    """
    expose = job.spec.server.expose
    live = observed.objects.get(("Service", job.metadata.namespace, names.server(job.metadata.name)))
    if live is None:
        return None, ""
    match expose.type:
        case "ClusterIP":
            host = live["spec"].get("clusterIP")
            port = FEDERATION
            waiting = "a cluster IP"
        case "NodePort":
            host = expose.host or next(iter(observed.addresses), None)
            port = _node_port(live)
            waiting = "a node with an address"
        case "LoadBalancer":
            entries = ((live.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ()
            host = expose.host or _choose_host((entry.get("ip") or entry.get("hostname") for entry in entries), before)
            port = FEDERATION
            waiting = "the load balancer's address"
        case "Gateway" if not observed.route_version:
            return None, NO_ROUTES
        case "Gateway":
            host, port = _gateway(job, observed, before)
            waiting = f"an address of Gateway {expose.gateway_ref.name if expose.gateway_ref else ''}"
    if not host or host == "None" or not port:  # "None" is the cluster IP of a headless Service
        return None, waiting
    scheme = next(iter(job.spec.server.ports))
    return f"{scheme}://{join(host, port)}", _refused_route(observed)


def _refused_route(observed: Observed) -> str:
    """Returns what the server waits for if its Gateway has refused a route, else ""."""
    for (kind, _, name), live in observed.objects.items():
        if kind != "TLSRoute":
            continue
        for parent in (live.get("status") or {}).get("parents", ()):
            for condition in parent.get("conditions") or ():
                if condition["type"] in ("Accepted", "ResolvedRefs") and condition["status"] == "False":
                    return f"the Gateway to accept TLSRoute {name} ({condition['reason']}: {condition['message']})"
    return ""


def admin_address(objects: Mapping[Key, Object], job: Object) -> str | None:
    """The address of the server's admin port inside the hub's cluster; None until its Service has a cluster IP."""
    return _cluster_address(objects, job, names.admin(job["metadata"]["name"]), ADMIN)


def server_address(objects: Mapping[Key, Object], job: Object) -> str | None:
    """Like `admin_address`, for the port of the job's first transport. The entrance connects to it."""
    return _cluster_address(objects, job, names.server(job["metadata"]["name"]), FEDERATION)


def _cluster_address(objects: Mapping[Key, Object], job: Object, service: str, port: int) -> str | None:
    live = objects.get(("Service", job["metadata"]["namespace"], service))
    host = (live or {}).get("spec", {}).get("clusterIP")
    return join(host, port) if host and host != "None" else None


def _node_port(service: object) -> int:
    ports = service["spec"].get("ports") or [{}]  # type: ignore[index]
    return int(ports[0].get("nodePort") or 0)


def _choose_host(hosts: Iterable[str | None], before: str) -> str | None:
    listed = [host for host in hosts if host]
    current_host = urlsplit(before).hostname
    return next((host for host in listed if host.lower() == current_host), next(iter(listed), None))


def _gateway(job: FederatedJob, observed: Observed, before: str) -> tuple[str | None, int]:
    expose = job.spec.server.expose
    gateway = observed.gateway or {}
    addresses = (gateway.get("status") or {}).get("addresses") or []
    host = expose.host or _choose_host((address.get("value") for address in addresses), before)
    section = expose.gateway_ref.section_name if expose.gateway_ref else None
    listeners = (gateway.get("spec") or {}).get("listeners") or []
    fitting = [entry for entry in listeners if entry.get("name") == section or (not section and _is_passthrough(entry))]
    return host, int(fitting[0]["port"]) if fitting else GATEWAY_PORT


def _is_passthrough(listener: dict[str, object]) -> bool:
    tls = listener.get("tls")
    return listener.get("protocol") == "TLS" and isinstance(tls, dict) and tls.get("mode") == "Passthrough"
