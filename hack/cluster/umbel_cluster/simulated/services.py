"""Stands in for kube-proxy and DNS. Services have loopback addresses, so a pod listens at its Service's address."""

import re
from pathlib import Path

from umbel_cluster.rest import Client

from .container import Object

ANY_ADDRESS = re.compile(r"(?:0\.0\.0\.0|\[::\]):(\d+)")


def listen_addresses(client: Client, pod: Object) -> dict[int, str]:
    """Returns the `host:port` of a Service for each of the pod's ports that has one."""
    meta = pod["metadata"]
    named = {port.get("name"): port["containerPort"] for c in pod["spec"]["containers"] for port in c.get("ports", ())}
    return {
        named.get(port["targetPort"], port["targetPort"]): f"{service['spec']['clusterIP']}:{port['port']}"
        for service in client.listed(f"/api/v1/namespaces/{meta['namespace']}/services")
        if service["spec"].get("selector") and service["spec"]["selector"].items() <= meta.get("labels", {}).items()
        for port in service["spec"]["ports"]
    }


def write_hosts(client: Client, file: Path) -> None:
    """Writes the /etc/hosts of all pods. It is overwritten in place, because running containers have mounted it."""
    lines = ["127.0.0.1 localhost"]
    for service in client.listed("/api/v1/services"):
        name = "{name}.{namespace}".format(**service["metadata"])
        lines.append(f"{service['spec']['clusterIP']} {name} {name}.svc {name}.svc.cluster.local")
    text = "\n".join(lines) + "\n"
    file.touch()
    if file.read_text() != text:
        with file.open("r+") as hosts:
            hosts.write(text)
            hosts.truncate()
