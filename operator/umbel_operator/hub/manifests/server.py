"""The objects that the server's pod needs: manifest, certificate, volume, Services, NetworkPolicy and account."""

from base64 import b64encode
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import urlsplit

from umbel.common.contracts import log_levels
from umbel.job import FederatedJob
from umbel.manifest.fields.tracking import Tracking
from umbel.wire.pki import server_name
from umbel_operator.api import names
from umbel_operator.hub.manifests import tracing
from umbel_operator.hub.manifests.common import JobIdentity, Object, meta
from umbel_operator.hub.manifests.pod import ADMIN, PLAIN
from umbel_operator.hub.manifests.second_transport import second_name
from umbel_operator.hub.observed import TlsFiles
from umbel_operator.hub.settings import HubSettings, ServerSettings

WEB = 443
MANIFEST = "job.json"  # key of the manifest in the server's ConfigMap


def config_map(job: JobIdentity, manifest: str, log_level: str = "") -> Object:
    """Builds the server's ConfigMap, which holds the text that `resolved_manifest` returns, and any log level."""
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": meta(job, names.server(job.name)),
        "data": {MANIFEST: manifest} | ({log_levels.FILE: log_level} if log_level else {}),
    }


def log_level_in(live: Mapping[str, Any] | None) -> str:
    """Returns the log level in a server's ConfigMap, or ""."""
    return str(((live or {}).get("data") or {}).get(log_levels.FILE, ""))


def log_level_to_write(settings: HubSettings, live: Mapping[str, Any] | None) -> str:
    """Leaves the default out, unless it has to overwrite another level: an apply does not remove a key with which the
    ConfigMap was created."""
    return settings.log_level if settings.log_level != log_levels.DEFAULT or log_level_in(live) else ""


def tls_secret(job: JobIdentity, tls: TlsFiles) -> Object:
    files = {"tls.crt": tls.certificate, "tls.key": tls.key, "ca.crt": tls.bundle}
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "type": "kubernetes.io/tls",
        "metadata": meta(job, names.server_tls(job.name)),
        "data": {name: b64encode(text.encode()).decode() for name, text in files.items()},
    }


def service_account(job: JobIdentity) -> Object:
    return {
        "apiVersion": "v1",
        "kind": "ServiceAccount",
        "metadata": meta(job, names.server(job.name)),
        "automountServiceAccountToken": False,
    }


def volume(job: JobIdentity, manifest: FederatedJob, model: Mapping[str, str]) -> Object:
    """Builds the claim for the model volume.

    The volume outlives the job, unless spec.model.retain is false. In that case the operator deletes the volume.

    Args:
        model: Annotations that describe the model on the volume.
    """
    checkpoint = manifest.spec.server.checkpoint
    spec: Object = {
        "accessModes": list(checkpoint.access_modes),
        "resources": {"requests": {"storage": checkpoint.size}},
    }
    if checkpoint.storage_class_name:
        spec["storageClassName"] = checkpoint.storage_class_name
    name = names.model_volume(job.name, job.uid)
    metadata = meta(job, name, owned=False, annotations=dict(model))
    metadata["labels"][names.COMPONENT] = "model"
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}


def service(
    job: JobIdentity,
    manifest: FederatedJob,
    servers: ServerSettings | None = None,
    live: Mapping[str, Any] | None = None,
    *,
    ended: bool = False,
) -> Object:
    """Builds the Service that silos connect to. It exposes only the port for members.

    Args:
        live: The existing Service.
        ended: Whether the job has ended. The job then releases its load balancer, because a load balancer costs money.
    """
    expose = manifest.spec.server.expose
    usual = servers or ServerSettings()
    kind = expose.type
    annotations = dict(expose.annotations)
    balancer = {}
    if kind == "LoadBalancer":
        annotations = {**usual.balancer_annotations, **annotations}
        # The API server refuses to change the class of an existing Service.
        wanted = expose.load_balancer_class or usual.balancer_class
        class_name = wanted if live is None else live["spec"].get("loadBalancerClass")
        chosen = {"loadBalancerClass": class_name, "externalTrafficPolicy": usual.traffic_policy}
        balancer = {name: value for name, value in chosen.items() if value}
        if ended:  # the annotations stay, because they tell which controller has to remove the balancer
            kind = "ClusterIP"
            balancer = {}
    metadata = meta(job, names.server(job.name))
    if annotations:
        metadata["annotations"] = annotations
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": metadata,
        "spec": {
            **balancer,
            "type": kind if kind != "Gateway" else "ClusterIP",
            "selector": dict(job.pod_labels),
            # Clients retry until the server listens. Holding back the address would only make them wait longer.
            "publishNotReadyAddresses": True,
            "ports": [
                {"name": scheme, "port": port, "targetPort": port, "protocol": "TCP"}
                for scheme, port in manifest.spec.server.ports.items()
            ],
        },
    }


def admin_service(job: JobIdentity) -> Object:
    """The Service for the operator and for Prometheus, which is reachable only inside the hub's cluster."""
    ports = (("admin", ADMIN), ("metrics", PLAIN))
    metadata = meta(job, names.admin(job.name))
    metadata["labels"][names.COMPONENT] = "metrics"
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": metadata,
        "spec": {
            "type": "ClusterIP",
            "selector": dict(job.pod_labels),
            "publishNotReadyAddresses": True,
            "ports": [{"name": n, "port": p, "targetPort": p, "protocol": "TCP"} for n, p in ports],
        },
    }


def network_policy(job: JobIdentity, manifest: FederatedJob, settings: HubSettings) -> Object:
    """Denies all traffic except what the server needs. Members may come from anywhere, the operator reaches the admin
    port, and Prometheus's namespace reads the metrics. The server itself may reach the object store that the job names,
    the hub's collector of traces, and what the administrator has added for its namespace."""
    hub_namespace = {"kubernetes.io/metadata.name": settings.namespace}
    scrapers = {"namespaceSelector": {"matchLabels": dict(settings.servers.metrics_namespaces or hub_namespace)}}
    operator = {
        "namespaceSelector": {"matchLabels": hub_namespace},
        "podSelector": {"matchLabels": dict(settings.operator_labels)},
    }
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": meta(job, names.server(job.name)),
        "spec": {
            "podSelector": {"matchLabels": dict(job.pod_labels)},
            "policyTypes": ["Ingress", "Egress"],
            "ingress": [
                {"ports": [_tcp(port) for port in manifest.spec.server.ports.values()]},
                {"ports": [_tcp(ADMIN)], "from": [operator]},
                {"ports": [_tcp(PLAIN)], "from": [scrapers]},
            ],
            "egress": [*_egress(manifest, settings), *map(dict, settings.servers.in_namespace(job.namespace).egress)],
        },
    }


def _egress(manifest: FederatedJob, settings: HubSettings) -> list[Object]:
    """Returns the egress rules of the server's NetworkPolicy.

    A NetworkPolicy cannot contain host names, so the object store may have any address.
    """
    model = manifest.spec.model
    uris = [
        uri for uri in (model.output.uri, model.initial.uri) if uri and "://" in uri and not uri.startswith("file:")
    ]
    store = [tracing.dns(), {"ports": [_tcp(WEB)]}] if uris else []
    rules = [*store, *tracing.egress(settings.tracing), *_tracker_egress(manifest.spec.tracking)]
    return [rule for place, rule in enumerate(rules) if rule not in rules[:place]]


def _tcp(port: int) -> Object:
    return {"port": port, "protocol": "TCP"}


def tls_routes(job: JobIdentity, manifest: FederatedJob, version: str) -> Iterator[Object]:
    """Yields a TLSRoute for each transport, if the job is exposed by a Gateway.

    Each route sends TLS connections to its transport's port, based on the server name.

    Args:
        version: The API version of TLSRoute, or "" if the cluster does not have that kind.
    """
    gateway = manifest.spec.server.expose.gateway_ref
    if manifest.spec.server.expose.type != "Gateway" or gateway is None or not version:
        return
    parent: Object = {"name": gateway.name, "namespace": gateway.namespace or job.namespace}
    if gateway.section_name:
        parent["sectionName"] = gateway.section_name
    name = names.server(job.name)
    host = server_name(job.name, job.namespace)
    for number, (transport, port) in enumerate(
        zip(manifest.spec.server.transports, manifest.spec.server.ports.values(), strict=True)
    ):
        if number:
            name = names.second_route(job.name, transport)
            host = second_name(transport, job.name, job.namespace)
        yield {
            "apiVersion": version,
            "kind": "TLSRoute",
            "metadata": meta(job, name),
            "spec": {
                "parentRefs": [parent],
                "hostnames": [host],
                "rules": [{"backendRefs": [{"name": names.server(job.name), "port": port}]}],
            },
        }


def _tracker_egress(tracking: Tracking | None) -> list[Object]:
    """Returns the rules that let the server reach its experiment trackers. MLflow may redirect its client to an object
    store, so the port of HTTPS is allowed too."""
    if tracking is None:
        return []
    ports = set()
    if tracking.mlflow:
        url = urlsplit(tracking.mlflow)
        ports |= {url.port or tracing.PORTS[url.scheme], tracing.PORTS["https"]}
    if "://" in (tracking.tensorboard or "").removeprefix("file://"):
        ports.add(tracing.PORTS["https"])
    return [tracing.dns(), *({"ports": [{"port": port, "protocol": "TCP"}]} for port in sorted(ports))] if ports else []
