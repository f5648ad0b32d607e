"""The other tests of this folder mean something only if a simulated disk behaves like a cloud's."""

from pathlib import Path

import pytest

from .federation import Object, claim, federation_on

pytestmark = pytest.mark.api


def writer(node: str) -> Object:
    """Returns a pod that appends its node's name to a file on the claim `disk`."""
    command = ["sh", "-c", f"echo {node} >> /disk/nodes; sleep infinity"]
    mounts = [{"name": "disk", "mountPath": "/disk"}]
    spec = {
        "nodeSelector": {"kubernetes.io/hostname": node},
        "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "writer", "image": "any", "command": command, "volumeMounts": mounts}],
        "volumes": [{"name": "disk", "persistentVolumeClaim": {"claimName": "disk"}}],
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": node}, "spec": spec}


def test_disk_attaches_to_one_node_at_a_time(tmp_path: Path) -> None:
    with federation_on(tmp_path, "first", "second") as federation:
        cluster = federation.cluster
        federation.apply(claim("default", "disk"), writer("first"))
        file = cluster.disk("default", "disk") / "nodes"
        file.touch()
        federation.until(file.read_text, "the first pod writes")

        federation.apply(writer("second"))
        federation.until(lambda: "Multi-Attach error" in cluster.kubectl("get", "events"), "the refused attachment")
        assert file.read_text() == "first\n"

        cluster.drain("first")
        federation.until(lambda: file.read_text() == "first\nsecond\n", "the second pod writes")
