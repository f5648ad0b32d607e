"""Two jobs share their datasets through a late node, four drains and a dead node. Then the hub is lost and restored.

Silo `a` runs on the node `late`, and silo `b` on `drained`. Silo `c` and the servers may run on `drained` or `dying`.
"""

import json
import re
import shutil
import subprocess
import sys
import time
from base64 import b64decode
from pathlib import Path

import pytest
import yaml
from e2e import datasets
from e2e.backend import CODE
from e2e.datasets import hold
from manifests import silo_entries
from safetensors.numpy import load_file
from umbel_cluster import charts

from .federation import HUB, Federation, Object, claim, federation_on, line_job

pytestmark = pytest.mark.api

SILOS = ("a", "b", "c")
JOBS = {name: line_job(name, SILOS, rounds=4, seed=seed) for seed, name in enumerate(("first", "second"), 1)}
JOBS["second"]["spec"]["app"]["config"] = {"rate": 0.2}
LATE_SECONDS = 180
BACKUPS = "umbel-backups"
HUB_VALUES = {"backup": {"existingClaim": BACKUPS, "schedule": "* * * * *"}}
POOL = {"key": "pool", "value": "late", "effect": "NoSchedule"}
PLACEMENT = {
    "a": {"nodeSelector": {"pool": "late"}, "tolerations": [POOL]},
    "b": {"nodeSelector": {"kubernetes.io/hostname": "drained"}},
    "c": {},
}


@pytest.mark.timeout(1800)
def test_jobs_survive_their_nodes_and_the_hub_is_restored(tmp_path: Path) -> None:
    expected = {name: local_model(job, tmp_path / name) for name, job in JOBS.items()}
    assert expected["first"] != expected["second"]
    with federation_on(tmp_path, "dying") as federation:
        install(federation)
        with hold(federation.data["c"], "round-3"):
            with hold(federation.data["b"], "round-2"):
                start_jobs_on_different_nodes(federation)
                add_late_node(federation)
                await_round(federation, 2)
                for _ in range(4):
                    drain(federation)
            await_round(federation, 3)
            kill_node_and_apply_remedy(federation)
        for name in JOBS:
            federation.await_completion(name)
            assert "warning" not in federation.umbel("status", name)
            assert hub_model(federation, name) == expected[name]

        await_scheduled_backup(federation)
        keys = silo_keys(federation)
        volume = lose_hub(federation)
        rebuild_and_restore(federation, volume)
        assert silo_keys(federation) == keys
        for name in JOBS:
            assert federation.condition(name, "Complete")["status"] == "True"
            assert hub_model(federation, name) == expected[name]
        federation.apply(line_job("third", SILOS, rounds=4, seed=1))
        federation.await_completion("third")
        assert hub_model(federation, "third") == expected["first"]
        assert not [pod for name in JOBS for pod in federation.pods("default", name)], "no server has started again"


# ---- models


def bits(model: Path) -> dict[str, bytes]:
    return {name: tensor.tobytes() for name, tensor in load_file(model).items()}


def local_model(job: Object, folder: Path) -> dict[str, bytes]:
    shutil.copytree(CODE, folder)
    spec = job["spec"] | {"silos": silo_entries(SILOS, "{silo}")}  # on one machine, each dataset needs its own name
    (folder / "job.yaml").write_text(yaml.safe_dump(job | {"spec": spec}))
    datasets.write(folder / "data", SILOS)
    data = [f"--data={silo}=data/{silo}" for silo in SILOS]
    subprocess.run([sys.executable, "-m", "umbel", "run", "job.yaml", "--out=run", *data], cwd=folder, check=True)
    return bits(folder / "run/model.safetensors")


def hub_model(federation: Federation, job: str) -> dict[str, bytes]:
    file = federation.cluster.folder / f"{job}.safetensors"
    file.unlink(missing_ok=True)
    federation.umbel("model", "get", job, "-o", file)
    return bits(file)


# ---- nodes


def row(federation: Federation, job: str, silo: str) -> Object:
    rows = federation.status(job).get("silos", {}).get("rows", ())
    return next((entry for entry in rows if entry["name"] == silo), {})


def await_reason(federation: Federation, job: str, silo: str, reason: str) -> str:
    """Returns the output of `umbel status` once the silo's row has this reason."""
    federation.until(lambda: row(federation, job, silo).get("reason") == reason, f"{reason} in {silo} for {job}")
    output = federation.umbel("status", job)
    assert re.search(rf"^{silo} .*{reason}", output, re.MULTILINE), output
    return output


def running_on(federation: Federation, namespace: str, job: str) -> list[str]:
    pods = [pod for pod in federation.pods(namespace, job) if "deletionTimestamp" not in pod["metadata"]]
    return [pod["spec"]["nodeName"] for pod in pods if pod["status"]["phase"] == "Running"]


def await_round(federation: Federation, number: int) -> None:
    """Waits until both jobs are in this round, and all their silos are connected."""

    def is_training(job: str) -> bool:
        assert federation.condition(job, "Failed").get("status") != "True", federation.describe()
        status = federation.status(job)
        is_connected = all(row(federation, job, silo).get("state") == "Connected" for silo in SILOS)
        return is_connected and status.get("round", {}).get("number") == number - 1

    federation.until(lambda: all(map(is_training, JOBS)), f"round {number}")


def start_jobs_on_different_nodes(federation: Federation) -> None:
    """The scheduler has to put the two clients of `c` on different nodes, although they share a ReadWriteOnce claim."""
    cluster = federation.cluster
    cluster.add_node("drained")
    cluster.kubectl("cordon", "dying")
    federation.apply(JOBS["first"])
    federation.until(lambda: running_on(federation, "c", "first") == ["drained"], "the first job's client")
    cluster.kubectl("cordon", "drained")
    cluster.kubectl("uncordon", "dying")
    federation.apply(JOBS["second"])
    await_reason(federation, "second", "c", "VolumeInUse")
    cluster.kubectl("uncordon", "drained")
    federation.until(lambda: running_on(federation, "c", "second") == ["drained"], "the client follows its dataset")


def add_late_node(federation: Federation) -> None:
    for job in JOBS:
        await_reason(federation, job, "a", "Unschedulable")
    appears_at = time.monotonic() + LATE_SECONDS
    while time.monotonic() < appears_at:
        for job in JOBS:
            assert row(federation, job, "a")["reason"] == "Unschedulable", federation.describe()
            assert not federation.status(job).get("round", {}).get("number")
        time.sleep(2)
    federation.cluster.add_node("late", {"pool": "late"}, taints=[POOL])


def drain(federation: Federation) -> None:
    """Evicts the clients of `b` in the middle of round 2. The first time, it also evicts a server and those of `c`."""
    with federation.recording() as statuses:
        clients = {job for job in JOBS if running_on(federation, "c", job) == ["drained"]}
        servers = {job for job in JOBS if running_on(federation, "default", job) == ["drained"]}
        assert all(running_on(federation, "b", job) == ["drained"] for job in JOBS)
        federation.cluster.drain("drained")
        for job in JOBS:
            await_reason(federation, job, "b", "WaitingForNode")
        federation.cluster.kubectl("uncordon", "drained")
        await_round(federation, 2)
    rows = [(job, entry) for job, status in statuses for entry in status["silos"].get("rows", ())]
    assert clients == {job for job, entry in rows if (entry["name"], entry.get("reason")) == ("c", "NodeDrained")}
    conditions = [(job, entry) for job, status in statuses for entry in status["conditions"]]
    assert servers == {job for job, entry in conditions if entry["reason"] == "NodeDrained"}


def kill_node_and_apply_remedy(federation: Federation) -> None:
    """The node dies with both servers and the clients of `c`. The operator and the agents leave it beforehand, because
    Kubernetes would take five minutes to replace them."""
    cluster = federation.cluster
    cluster.kubectl("cordon", "dying")
    programs = "--selector=app.kubernetes.io/name in (umbel-operator, umbel-agent)"
    cluster.kubectl("delete", "pods", "--all-namespaces", programs)
    for namespace in (HUB, *SILOS):
        cluster.kubectl("rollout", "status", "deployment", f"--namespace={namespace}")
    await_round(federation, 3)
    assert all(running_on(federation, namespace, job) == ["dying"] for namespace in ("default", "c") for job in JOBS)

    cluster.kill_node("dying")
    for job in JOBS:
        federation.until(lambda job=job: federation.condition(job, "ServerReady")["reason"] == "NodeLost", "NodeLost")
        output = await_reason(federation, job, "c", "NodeLost")
        (taint,) = set(re.findall(r"node\.kubernetes\.io/[\w-]+=\w+:\w+", output))
    cluster.kubectl("taint", "node", "dying", taint)


# ---- the hub


def sync_from_git(federation: Federation) -> None:
    """Applies the chart and the Silos as Argo CD does: rendered, without hooks, and server-side."""
    rendered = charts.rendered(charts.HUB, f"--set-json={json.dumps(HUB_VALUES)}")
    federation.apply(*(obj for obj in rendered if "helm.sh/hook" not in obj["metadata"].get("annotations", {})))
    federation.await_operator()
    silo = {"apiVersion": "umbel.dev/v1alpha1", "kind": "Silo", "spec": {}}
    federation.apply(*(silo | {"metadata": {"name": name}} for name in SILOS))


def install(federation: Federation) -> None:
    federation.cluster.kubectl("create", "namespace", HUB)
    federation.apply(claim(HUB, BACKUPS))
    sync_from_git(federation)
    for silo in SILOS:
        federation.install_silo(silo, pods=PLACEMENT[silo])
    federation.await_silos()


def await_scheduled_backup(federation: Federation) -> None:
    """Waits for a run of the CronJob that begins after this call."""

    def runs() -> list[Object]:
        return federation.cluster.client.listed(f"/apis/batch/v1/namespaces/{HUB}/jobs")

    earlier = {run["metadata"]["name"] for run in runs()}
    federation.until(
        lambda: any(run["status"].get("succeeded") for run in runs() if run["metadata"]["name"] not in earlier),
        "a scheduled backup",
    )


def silo_keys(federation: Federation) -> dict[str, str]:
    """Returns the key with which each silo has joined, from the silo's own Secret."""
    keys = {}
    for silo in SILOS:
        secret = federation.cluster.client.find(f"/api/v1/namespaces/{silo}/secrets/umbel-silo-agent-hub-renewed")
        keys[silo] = json.loads(b64decode(secret["data"]["membership.json"]))["key"]
    return keys


def lose_hub(federation: Federation) -> str:
    """Deletes everything of the hub but the model volumes, and returns the PersistentVolume of the backups."""
    cluster = federation.cluster
    volume = cluster.disk(HUB, BACKUPS).name
    cluster.kubectl("delete", "namespace", HUB)
    for job in JOBS:
        cluster.kubectl("patch", "federatedjob", job, "--type=merge", '--patch={"metadata": {"finalizers": null}}')
    for silo in SILOS:
        cluster.kubectl("patch", "silo", silo, "--type=merge", '--patch={"metadata": {"finalizers": null}}')
    cluster.kubectl("delete", "namespace", *(f"umbel-silo-{silo}" for silo in SILOS))
    cluster.kubectl("delete", "federatedjobs", "--all")
    of_jobs = ("statefulsets,services,configmaps,secrets,serviceaccounts,networkpolicies", "--selector=umbel.dev/job")
    cluster.kubectl("delete", "--ignore-not-found", *of_jobs)
    cluster.kubectl("delete", "crds", "--all")
    cluster.kubectl("delete", "clusterroles,clusterrolebindings", "--selector=app.kubernetes.io/instance=umbel")
    return volume


def rebuild_and_restore(federation: Federation, volume: str) -> None:
    """Follows docs/hub/backup.md. The backups are read from the claim's folder, without a pod."""
    cluster = federation.cluster
    cluster.kubectl("create", "namespace", HUB)
    cluster.kubectl("patch", "persistentvolume", volume, "--type=merge", '--patch={"spec": {"claimRef": null}}')
    federation.apply(claim(HUB, BACKUPS, volumeName=volume))
    sync_from_git(federation)
    federation.apply(*JOBS.values())
    federation.until(lambda: all(map(federation.status, JOBS)), "the new operator has seen the jobs")

    cluster.kubectl("scale", "deployment", "umbel-operator", f"--namespace={HUB}", "--replicas=0")
    assert "3 silos and 2 jobs are restored" in federation.umbel("hub", "restore", cluster.disk(HUB, BACKUPS))
    cluster.kubectl("scale", "deployment", "umbel-operator", f"--namespace={HUB}", "--replicas=1")
    federation.await_operator()
    federation.await_silos()
