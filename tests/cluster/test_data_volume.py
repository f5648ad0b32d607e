"""A real kubelet leaves a share as it is, although a client's pod reads from it and has a writable cache.

The pod is the agent's. Only its program is replaced, so that no server is needed.
"""

import json
import time
from pathlib import Path
from typing import Any

import pytest
from umbel_cluster import base
from umbel_cluster.cluster import Cluster
from umbel_cluster.processes import until
from unit.operator.agent.silo import client, site_file

from umbel_operator.agent.backends.kubernetes import manifests
from umbel_operator.agent.backends.kubernetes.diagnosis import diagnose
from umbel_operator.agent.backends.kubernetes.path_check import AgentImage, with_path_check
from umbel_operator.agent.values.federatedclient import ServerAddress

from .data import keep_data
from .small_workloads import apply, claim, namespace

pytestmark = pytest.mark.cluster

SHARE, SECONDS = "share-of-two-departments", 240
SERVER = ServerAddress("grpcs://127.0.0.1:8443", "server")
READ = """
import sys
(path,) = (word.removeprefix("--data=") for word in sys.argv if word.startswith("--data="))
open("/cache/written", "w").close()
print(path, open(path).read(), open("/data").read())
"""


def objects(name: str, where: str, sub_path: str) -> list[dict[str, Any]]:
    cache = {"mountPath": "/cache", "volumeClaim": "cache", "readOnly": False}
    site = site_file(datasets={"ward": {"volumeClaim": SHARE, "subPath": sub_path, "volumes": [cache]}})
    asked = client(dataset="ward")
    made = with_path_check(manifests.deployment(asked, site, where, SERVER, 1), AgentImage(base.REFERENCE))
    spec = made["spec"]["template"]["spec"] | {"restartPolicy": "OnFailure", "terminationGracePeriodSeconds": 1}
    spec["containers"][0] |= {"image": base.REFERENCE, "command": ["python3", "-c", READ]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
    return [claim("cache"), claim(manifests.volume_name(asked)), manifests.key_secret(asked, where), pod]


def owners_and_modes(folder: Path) -> dict[Path, tuple[int, int, int]]:
    return {path: ((it := path.stat()).st_uid, it.st_gid, it.st_mode) for path in (folder, *folder.rglob("*"))}


def test_nothing_is_created_or_regrouped_among_the_data(cluster_a: Cluster) -> None:
    def pod(name: str) -> Any:
        return json.loads(cluster_a.kubectl("get", "pod", name, "-n", where, "-o", "json"))

    share = cluster_a.folder / "volumes" / SHARE
    with namespace(cluster_a) as where:
        try:
            keep_data(cluster_a, where, SHARE, "scans/ward.csv", "1,2")
            (share / "payroll").mkdir(0o700)
            before = owners_and_modes(share)
            apply(cluster_a, where, *objects("mistyped", where, "scans/wrad.csv"))
            apply(cluster_a, where, objects("right", where, "scans/ward.csv")[-1])

            until(lambda: pod("right")["status"]["phase"] == "Succeeded", "the data read", SECONDS)
            assert cluster_a.kubectl("logs", "right", "-n", where).strip() == "/run/umbel/data/ward.csv 1,2 1,2"
            until(lambda: diagnose([pod("mistyped")], now=time.time()).ready.reason == "DataMissing", "why", SECONDS)
            assert f"PersistentVolumeClaim {SHARE} has no scans/wrad.csv" in json.dumps(pod("mistyped")["status"])
            assert owners_and_modes(share) == before
        finally:
            cluster_a.kubectl("delete", "pv", SHARE, "--ignore-not-found", "--wait=false")
