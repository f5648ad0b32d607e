"""Namespaces, claims and small pods, by which tests try a cluster itself."""

import contextlib
import json
import os
from collections.abc import Iterator
from typing import Any

from umbel_cluster import base
from umbel_cluster.cluster import Cluster
from umbel_cluster.processes import until
from umbel_cluster.tools import ClusterError


@contextlib.contextmanager
def namespace(cluster: Cluster, *, remove: bool = True) -> Iterator[str]:
    name = f"promises-{os.urandom(3).hex()}"
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    meta = {"name": name, "labels": labels}
    apply(cluster, "default", {"apiVersion": "v1", "kind": "Namespace", "metadata": meta})
    cluster.import_image(base.archive())
    yield name
    if remove:
        cluster.kubectl("delete", "namespace", name, "--wait=false")


def apply(cluster: Cluster, namespace: str, *objects: dict[str, Any]) -> None:
    listed = {"apiVersion": "v1", "kind": "List", "items": list(objects)}
    # A namespace's first pod may come before its service account.
    until(lambda: attempted(cluster, namespace, json.dumps(listed)), "applied", 20)


def attempted(cluster: Cluster, namespace: str, objects: str) -> bool:
    try:
        cluster.kubectl("apply", "-n", namespace, "-f", "-", input=objects)
    except ClusterError as error:
        if "serviceaccount" not in str(error):
            raise
        return False
    return True


def claim(name: str) -> dict[str, Any]:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}
