"""What a server's pod needs to send traces: environment variables, and an opening in its NetworkPolicy."""

from collections.abc import Iterator
from ipaddress import ip_address
from urllib.parse import urlsplit

from umbel_operator.hub.manifests.common import Object
from umbel_operator.hub.settings import TracingSettings

HEADERS = "headers"  # key of the Secret
# A NetworkPolicy applies to the port of the pod that answers, and OpenShift's DNS pods listen on 5353.
DNS = (53, 5353)
PORTS = {"http": 80, "https": 443}


def environment(tracing: TracingSettings | None) -> list[Object]:
    """Returns OpenTelemetry's own variables. A job whose image cannot send traces runs without them."""
    if tracing is None:
        return []
    made: list[Object] = [
        {"name": "OTEL_EXPORTER_OTLP_ENDPOINT", "value": tracing.endpoint},
        {"name": "UMBEL_TRACES", "value": "IfInstalled"},
    ]
    if tracing.headers_secret:
        secret = {"name": tracing.headers_secret, "key": HEADERS, "optional": True}
        made.append({"name": "OTEL_EXPORTER_OTLP_HEADERS", "valueFrom": {"secretKeyRef": secret}})
    return made


def egress(tracing: TracingSettings | None) -> list[Object]:
    """Allows connections to the collector, and to the cluster's DNS if the collector has a host name."""
    if tracing is None:
        return []
    parts = urlsplit(tracing.endpoint)
    ports = tracing.ports or (parts.port or PORTS[parts.scheme],)
    rule: Object = {"ports": [{"port": port, "protocol": "TCP"} for port in ports]}
    to = list(_peers(tracing))
    if to:
        rule["to"] = to
    return [rule] if _is_address(parts.hostname or "") else [dns(), rule]


def dns() -> Object:
    return {"ports": [{"port": port, "protocol": protocol} for port in DNS for protocol in ("UDP", "TCP")]}


def _peers(tracing: TracingSettings) -> Iterator[Object]:
    if tracing.namespace:
        yield {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": tracing.namespace}}}
    for cidr in tracing.cidrs:
        yield {"ipBlock": {"cidr": cidr}}


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
