"""A client's pod leaves the volume of its data as it is. tests/cluster/test_data_volume.py has a real kubelet."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from unit.operator.agent.silo import NAMESPACE, NOW, World, client, pod, site_file

from umbel_operator.agent.backends.kubernetes import manifests, path_check
from umbel_operator.agent.backends.kubernetes.diagnosis import diagnose
from umbel_operator.agent.backends.kubernetes.pod_client import PodClient
from umbel_operator.agent.settings.site import SiteError
from umbel_operator.agent.values.federatedclient import FederatedClient, ServerAddress

SERVER = ServerAddress("grpcs://127.0.0.1:8443", "server")
IMAGE = path_check.AgentImage("registry.example.org/control:1", "Never", ("control",))
CACHE = {"mountPath": "/cache", "volumeClaim": "cache", "subPath": "new", "readOnly": False}


def pod_for(**dataset: Any) -> Any:
    site = site_file(datasets={"ward": dataset}, pods={"imagePullSecrets": ["jobs"]})
    made = manifests.deployment(client(dataset="ward"), site, "here", SERVER, 1)
    checked = path_check.with_path_check(made, IMAGE)
    assert checked["metadata"] == made["metadata"], "the same digest, so that an upgrade restarts nothing"
    return checked["spec"]["template"]["spec"]


def test_a_claim_with_a_part_that_is_only_read_is_not_writable() -> None:
    scans = {"mountPath": "/scans", "volumeClaim": "cache", "subPath": "newborns"}
    with pytest.raises(SiteError, match=r"datasets\.a\.volumes\[1\]: makes cache writable"):
        site_file(datasets={"a": {"volumeClaim": "labels", "volumes": [scans, CACHE]}})
    shared = site_file(datasets={"a": {"volumes": [CACHE]}, "b": {"volumes": [scans | {"subPath": "new/models"}]}})
    assert shared.datasets["b"].claims == ["cache"], "one dataset may read the cache of another"


def test_the_claim_of_another_dataset_is_not_writable_either() -> None:
    with pytest.raises(SiteError, match=r"datasets\.a\.volumes\[0\]: makes cache writable, which holds a dataset"):
        site_file(datasets={"a": {"volumes": [CACHE]}, "b": {"volumeClaim": "cache"}})


@pytest.mark.parametrize(
    ("sub_path", "path"), [("2026/ward.csv.gz", "/run/umbel/data/ward.csv.gz"), ("v1.0/scans", "/data")]
)
def test_a_file_keeps_its_name_and_the_released_path(sub_path: str, path: str) -> None:
    (container,) = pod_for(volumeClaim="nas", subPath=sub_path)["containers"]
    assert f"--data={path}" in container["args"]
    mounts = [mount for mount in container["volumeMounts"] if mount["name"] == "data"]
    assert sorted(mount["mountPath"] for mount in mounts) == sorted({"/data", path})
    assert all(mount["readOnly"] and mount["subPath"] == sub_path for mount in mounts)


def test_only_the_agents_image_sees_the_whole_volume(tmp_path: Path) -> None:
    made = pod_for(volumeClaim="nas", subPath="scans/2026", volumes=[CACHE])
    (check,) = made["initContainers"]
    assert (check["image"], check["imagePullPolicy"]) == (IMAGE.name, "Never")
    assert made["imagePullSecrets"] == [{"name": "jobs"}, {"name": "control"}]
    assert check["volumeMounts"] == [{"name": "data", "mountPath": "/volumes/data", "readOnly": True}]
    command = [sys.executable, *check["command"][1:], str(tmp_path), *check["args"][1:]]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == path_check.MISSING
    assert done.stdout.startswith("PersistentVolumeClaim nas has no scans/2026;")
    (tmp_path / "scans/2026").mkdir(parents=True)
    subprocess.run(command, check=True)


def test_a_whole_volume_and_a_new_cache_need_no_check() -> None:
    made = pod_for(volumeClaim="nas", volumes=[CACHE])
    assert ("initContainers" in made, made["imagePullSecrets"]) == (False, [{"name": "jobs"}])


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        ({"waiting": {"reason": "CrashLoopBackOff"}}, "DataMissing"),
        ({"waiting": {"reason": "ErrImagePull"}}, "ImagePullBackOff"),
        ({"terminated": {"exitCode": 0}}, "Pending"),
    ],
)
def test_the_hub_learns_why_the_client_waits(state: dict[str, Any], reason: str) -> None:
    waiting = pod(state={"waiting": {"reason": "PodInitializing"}})
    before = {"terminated": {"exitCode": path_check.MISSING, "message": "scans/2026"}}
    waiting["status"]["initContainerStatuses"] = [{"name": path_check.CONTAINER, "state": state, "lastState": before}]
    ready = diagnose([waiting], now=NOW).ready
    assert ready.reason == reason
    assert "scans" not in ready.message


@pytest.mark.parametrize(("reason", "image"), [("ImagePullBackOff", "mirror/agent"), ("PodInitializing", "far/agent")])
def test_only_a_check_that_cannot_be_pulled_gets_the_agents_new_image(reason: str, image: str, tmp_path: Path) -> None:
    class WithImage(World):
        image = path_check.AgentImage("far/agent")

        def managed(self, asked: FederatedClient) -> PodClient:
            return PodClient(asked, self.site, self.seen(), NAMESPACE, self.image)

    world = WithImage(tmp_path, dataset="chest-ct")
    world.settle()
    world.sign()
    world.settle()
    waiting = {"name": path_check.CONTAINER, "state": {"waiting": {"reason": reason}}}
    world.pods = [{**pod(), "status": {"phase": "Pending", "initContainerStatuses": [waiting]}}]
    world.image = path_check.AgentImage("mirror/agent")
    world.settle()
    assert world.one("Deployment")["spec"]["template"]["spec"]["initContainers"][0]["image"] == image
