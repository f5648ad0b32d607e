"""Evictions of clients and servers, a server's lost node, and a command that needs a new node."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from commands import umbel_notes
from e2e.datasets import hold

from .federation import Federation, federation_on, line_job

pytestmark = pytest.mark.api

TAINT = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"
OVER_DISK_LIMIT = "Pod ephemeral local storage usage exceeds the total limit of containers 20Mi. "


@pytest.fixture(scope="module")
def federation(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Federation]:
    """The servers and the clients of silo a have nodes of their own, which are added after the charts' pods run."""
    with federation_on(tmp_path_factory.mktemp("nodes"), "others") as started:
        started.cluster.kubectl("label", "node", "others", "pool=others")
        started.install_hub(servers={"nodeSelector": {"pool": "servers"}})
        started.install_silo("a", pods={"nodeSelector": {"pool": "a"}})
        started.install_silo("b", pods={"nodeSelector": {"pool": "others"}})
        started.await_silos()
        started.cluster.add_node("a-1", {"pool": "a"})
        started.cluster.add_node("servers-1", {"pool": "servers"})
        yield started


def start(federation: Federation, name: str, **rounds: int) -> None:
    """Starts a job that fails at its first abandoned attempt."""
    job = line_job(name, "ab", privacy={"minCohort": 2})
    job["spec"]["rounds"] |= {"maxConsecutiveAbandoned": 1, **rounds}
    federation.apply(job)
    federation.until(lambda: federation.status(name).get("round", {}).get("number") == 1, "round 1")


def await_silo(federation: Federation, job: str, field: str, value: str) -> None:
    federation.until(lambda: federation.status(job)["silos"]["rows"][0].get(field) == value, f"silo a is {value}")


def await_server(federation: Federation, job: str, reason: str) -> None:
    federation.until(lambda: federation.condition(job, "ServerReady")["reason"] == reason, f"the server is {reason}")


def evict_for_disk(federation: Federation, namespace: str, job: str) -> None:
    """Writes what a kubelet would. The simulated one then kills the pod's process."""
    (name,) = [
        pod["metadata"]["name"] for pod in federation.pods(namespace, job) if pod["status"]["phase"] == "Running"
    ]
    patch = json.dumps({"status": {"phase": "Failed", "reason": "Evicted", "message": OVER_DISK_LIMIT}})
    federation.cluster.kubectl(
        "patch", "pod", name, "-n", namespace, "--subresource=status", "--type=merge", "-p", patch
    )


def test_drains_and_a_lost_server_change_no_bit(federation: Federation, tmp_path: Path) -> None:
    cluster = federation.cluster
    federation.apply(line_job("calm", "ab", privacy={"minCohort": 2}))
    federation.await_completion("calm")
    with hold(federation.data["a"], "round-2"):
        start(federation, "moved")
        cluster.drain("a-1")
        await_silo(federation, "moved", "reason", "WaitingForNode")
        federation.until(
            lambda: federation.condition("moved", "Progressing")["reason"] == "WaitingForQueuedSilos", "wait"
        )
        cluster.kubectl("uncordon", "a-1")
        await_silo(federation, "moved", "state", "Connected")

        cluster.drain("servers-1")
        await_server(federation, "moved", "WaitingForNode")
        cluster.kubectl("uncordon", "servers-1")
        await_server(federation, "moved", "Reachable")

        evict_for_disk(federation, "default", "moved")
        federation.until(lambda: "EvictedForDisk" in cluster.kubectl("get", "events"), "the Event")
        await_server(federation, "moved", "Reachable")

        cluster.add_node("servers-2", {"pool": "servers"})
        cluster.kill_node("servers-1")
        await_server(federation, "moved", "NodeLost")
        assert TAINT in federation.umbel("status", "moved")
        cluster.kubectl("taint", "node", "servers-1", TAINT)
        await_server(federation, "moved", "Reachable")
    federation.await_completion("moved")
    assert federation.status("moved")["model"]["digest"] == federation.status("calm")["model"]["digest"]

    federation.until(lambda: not federation.pods("default", "moved"), "the server has ended")
    cluster.kubectl("cordon", "servers-2")
    with ThreadPoolExecutor() as pool:
        fetching = pool.submit(
            umbel_notes, "model", "get", "moved", "-o", tmp_path / "model", "--kubeconfig", cluster.kubeconfig
        )
        federation.until(lambda: "umbel-model-" in cluster.kubectl("get", "events"), "the reader is unschedulable")
        cluster.kubectl("uncordon", "servers-2")
        assert "needs a node" in fetching.result()


def test_a_job_that_fails_by_evictions_names_the_resource(federation: Federation) -> None:
    with hold(federation.data["a"], "round-2"):
        start(federation, "greedy", timeoutSeconds=20)
        evict_for_disk(federation, "a", "greedy")
        await_silo(federation, "greedy", "reason", "EvictedForDisk")
        federation.until(lambda: federation.condition("greedy", "Failed"), "the job has failed")
    assert "raise ephemeral-storage" in federation.umbel("status", "greedy")
