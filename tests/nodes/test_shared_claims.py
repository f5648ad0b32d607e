"""Jobs that share ReadWriteOnce claims, with a real scheduler and attach controller."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from e2e.datasets import hold

from .federation import DATASET, Federation, Object, claim, federation_on, line_job

pytestmark = pytest.mark.api

SILOS = "ab"
OTHER_CLAIMS: dict[str, Object] = {
    "exported": {"storageClassName": "shared.umbel.dev"},  # ReadWriteOnce, but like NFS it attaches to no node
    "single": {"accessModes": ["ReadWriteOncePod"]},
}


@pytest.fixture(scope="module")
def federation(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Federation]:
    with federation_on(tmp_path_factory.mktemp("nodes"), "n1", "n2", "n3") as started:
        started.install_hub()
        for silo in SILOS:
            started.install_silo(silo, datasets={name: {"volumeClaim": name} for name in (DATASET, *OTHER_CLAIMS)})
            for name, spec in OTHER_CLAIMS.items():
                started.apply(claim(silo, name, **spec))
                shutil.copy(started.data[silo] / "rows.csv", started.cluster.disk(silo, name))
        started.await_silos()
        yield started


def job(name: str, cpu: str = "1", dataset: str = DATASET, **spec: Any) -> Object:
    """A node has 8 CPUs. The scheduler prefers the emptiest node, and so spreads the clients."""
    manifest = line_job(name, SILOS, privacy={"minCohort": 2}, **spec)
    for silo in manifest["spec"]["silos"]:
        silo |= {"dataset": dataset, "resources": {"limits": {"cpu": cpu}}}
    return manifest


def running_on(federation: Federation, namespace: str, name: str) -> str:
    """Returns the node on which the job's pod runs, or ""."""
    pods = (pod for pod in federation.pods(namespace, name) if "deletionTimestamp" not in pod["metadata"])
    return next((pod["spec"]["nodeName"] for pod in pods if pod["status"]["phase"] == "Running"), "")


def await_round(federation: Federation, number: int, *jobs: str) -> None:
    for name in jobs:
        federation.until(lambda: federation.status(name).get("round", {}).get("number") == number, f"{name} trains")  # noqa: B023


def waits_in(federation: Federation, name: str) -> set[str]:
    rows = federation.status(name).get("silos", {}).get("rows", ())
    return {row["name"] for row in rows if row.get("reason") == "VolumeInUse"}


def test_pods_follow_their_claims_through_a_drain_and_into_continued_jobs(
    federation: Federation, tmp_path: Path
) -> None:
    with hold(federation.data["a"], "round-2"):
        federation.apply(job("one"), job("two"))
        await_round(federation, 1, "one", "two")
        drained = running_on(federation, "a", "one")
        assert running_on(federation, "a", "two") == drained
        federation.cluster.drain(drained)
        federation.until(lambda: all(running_on(federation, "a", name) for name in ("one", "two")), "both return")
        federation.cluster.kubectl("uncordon", drained)
    for name in ("one", "two"):
        federation.await_completion(name)

    with hold(federation.data["a"], "round-5"):
        server = {"resources": {"limits": {"cpu": "1"}}}
        federation.apply(*(job(name, rounds=5, continueFrom="one", server=server) for name in ("left", "right")))
        await_round(federation, 4, "left", "right")
        assert running_on(federation, "default", "left") == running_on(federation, "default", "right")
        federation.umbel("model", "get", "one", "-o", tmp_path / "model.safetensors")
        assert (tmp_path / "model.safetensors").exists()
    for name in ("left", "right"):
        federation.await_completion(name)


def test_a_client_that_does_not_fit_is_queued_and_the_younger_job_yields(federation: Federation) -> None:
    kubectl = federation.cluster.kubectl
    with hold(federation.data["a"], "round-2"):
        federation.apply(job("older", cpu="5"))
        await_round(federation, 1, "older")
        federation.apply(job("younger", cpu="5"))
        federation.until(lambda: waits_in(federation, "younger") == set(SILOS), "the younger job is queued")

        # While the agent is away, the younger job's client takes the room of the older job's.
        kubectl("scale", "deployment/umbel-silo-agent", "--namespace=a", "--replicas=0")
        kubectl("wait", "pods", "--namespace=a", "--selector=app.kubernetes.io/name=umbel-agent", "--for=delete")
        kubectl("scale", "deployment", "--namespace=a", "--selector=umbel.dev/job=older", "--replicas=0")
        federation.until(lambda: running_on(federation, "a", "younger"), "each job holds one dataset")
        kubectl("scale", "deployment/umbel-silo-agent", "--namespace=a", "--replicas=1")
        federation.until(lambda: waits_in(federation, "older") == {"a"}, "the older job is queued")
        federation.until(lambda: "it held a" in federation.condition("younger", "Admitted").get("message", ""), "yield")
        federation.until(lambda: running_on(federation, "a", "older"), "the older job's client returns")
    for name in ("older", "younger"):
        federation.await_completion(name)


def test_a_claim_that_attaches_to_no_node_ties_no_pod(federation: Federation) -> None:
    with hold(federation.cluster.disk("a", "exported"), "round-2"):
        jobs = [job(name, dataset="exported") for name in ("near", "far")]
        for manifest in jobs:
            manifest["spec"]["silos"][0]["resources"] = {"limits": {"cpu": "5"}}  # so that a node has room for one
        federation.apply(*jobs)
        await_round(federation, 1, "near", "far")
        clients = [pod for silo in SILOS for name in ("near", "far") for pod in federation.pods(silo, name)]
        assert running_on(federation, "a", "near") != running_on(federation, "a", "far")
        assert not any("affinity" in pod["spec"] for pod in clients)
    for name in ("near", "far"):
        federation.await_completion(name)


def test_jobs_take_turns_on_a_claim_for_one_pod(federation: Federation) -> None:
    with hold(federation.cluster.disk("a", "single"), "round-2"):
        federation.apply(job("first", dataset="single"))
        await_round(federation, 1, "first")
        federation.apply(job("second", dataset="single"))
        federation.until(lambda: waits_in(federation, "second") == set(SILOS), "the second job is queued")
    federation.await_completion("second")
