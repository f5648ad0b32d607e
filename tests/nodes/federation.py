"""A hub and its silos on a cluster with simulated nodes. Helm installs both charts, and everything runs in pods."""

import contextlib
import json
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import yaml
from api.operator_process import until
from commands import umbel
from e2e.backend import CODE
from e2e.datasets import rows_of
from manifests import job_manifest, silo_entries
from umbel_cluster import charts
from umbel_cluster.rest import UMBEL
from umbel_cluster.simulated.cluster import SimulatedCluster, running

Object = dict[str, Any]

HUB = "umbel-system"
IMAGE = f"registry.local/line@sha256:{64 * '1'}"
DATASET = "rows"  # also the name of its claim
POLICY = {"approval": "Auto", "images": [IMAGE], "namespaces": ["*"], "jobs": ["*"], "clients": ["line_client:app"]}


def line_job(name: str, silos: Sequence[str], rounds: int = 3, **spec: Any) -> Object:
    """Returns a seeded job that fits a straight line. `e2e.datasets.hold` stops a silo at `round-N`."""
    app = {"image": IMAGE, "client": "line_client:app"}
    sections = {"app": app, "rounds": {"total": rounds, "quorum": len(silos)}, "silos": silo_entries(silos, DATASET)}
    return job_manifest(name, sections | spec, namespace="default")


def claim(namespace: str, name: str, **spec: Any) -> Object:
    defaults = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    metadata = {"namespace": namespace, "name": name}
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": defaults | spec}


class Federation:
    """Each silo has a namespace of its own name. Jobs are in `default`."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.cluster = cluster
        self.data: dict[str, Path] = {}  # each silo's dataset
        cluster.images[IMAGE] = CODE

    def umbel(self, *words: str | Path, fails: bool = False) -> str:
        return umbel(*words, "--kubeconfig", self.cluster.kubeconfig, fails=fails)

    def apply(self, *objects: Object) -> None:
        listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        self.cluster.kubectl("apply", "--server-side", "--filename=-", input=listed)

    def _install(self, release: str, chart: Path, namespace: str, values: Object) -> None:
        file = self.cluster.folder / f"{namespace}-values.yaml"
        file.write_text(yaml.safe_dump(values))
        options = (f"--namespace={namespace}", "--create-namespace", f"--values={file}")
        charts.helm("install", release, chart, *options, kubeconfig=self.cluster.kubeconfig)

    def install_hub(self, **values: Any) -> None:
        self._install("umbel", charts.HUB, HUB, values)
        self.await_operator()

    def await_operator(self) -> None:
        self.cluster.kubectl("rollout", "status", "deployment/umbel-operator", f"--namespace={HUB}")

    def install_silo(self, silo: str, dataset_claim: Object | None = None, **site: Any) -> None:
        """Invites and installs a silo, without waiting for it.

        Args:
            dataset_claim: Fields for the spec of the dataset's claim, which is ReadWriteOnce by default.
            site: Further sections of the site file.
        """
        self.cluster.kubectl("create", "namespace", silo)
        self.apply(claim(silo, DATASET, **(dataset_claim or {})))
        rows = rows_of(len(self.data))
        self.data[silo] = self.cluster.disk(silo, DATASET)
        np.savetxt(self.data[silo] / "rows.csv", rows, "%.3f", ",", header="x,z", comments="")
        site = {"silo": silo, "policy": POLICY, "datasets": {DATASET: {"volumeClaim": DATASET}}} | site
        bundle = self.umbel("silo", "invite", silo)
        self._install("umbel-silo", charts.SILO, silo, {"site": site, "join": {"bundle": bundle}})

    def await_silos(self) -> None:
        self.cluster.kubectl("wait", "silos", "--all", "--for=condition=Ready", "--timeout=110s")

    def status(self, job: str) -> Object:
        found = self.cluster.client.find(f"{UMBEL}/namespaces/default/federatedjobs/{job}") or {}
        return dict(found.get("status") or {})

    def condition(self, job: str, name: str) -> Object:
        return next((entry for entry in self.status(job).get("conditions", ()) if entry["type"] == name), {})

    @contextlib.contextmanager
    def recording(self) -> Iterator[list[tuple[str, Object]]]:
        """Yields a list. After the block, it has each status that was written meanwhile, with its job's name."""
        path = f"{UMBEL}/namespaces/default/federatedjobs"
        version = self.cluster.client.find(path)["metadata"]["resourceVersion"]
        statuses: list[tuple[str, Object]] = []
        yield statuses
        events = self.cluster.kubectl("get", f"--raw={path}?watch=true&resourceVersion={version}&timeoutSeconds=2")
        jobs = [json.loads(line)["object"] for line in events.splitlines()]
        statuses += [(job["metadata"]["name"], job["status"]) for job in jobs]

    def pods(self, namespace: str, job: str) -> list[Object]:
        """Returns the job's server in `default`, or its clients in a silo's namespace."""
        return self.cluster.client.listed(f"/api/v1/namespaces/{namespace}/pods", f"umbel.dev/job={job}")

    def until(self, condition: Callable[[], Any], what: str, seconds: float = 240) -> Any:
        return until(condition, what, seconds, told=self.describe, every=0.5)

    def await_completion(self, job: str) -> None:
        def is_complete() -> bool:
            assert self.condition(job, "Failed").get("status") != "True", self.describe()
            return self.condition(job, "Complete").get("status") == "True"

        self.until(is_complete, f"{job} is complete")

    def describe(self) -> str:
        """Returns what a person needs to see why a test has failed."""
        listed = self.cluster.client.find(f"{UMBEL}/federatedjobs") or {"items": []}
        jobs = [job["metadata"]["name"] for job in listed["items"]]
        pods = self.cluster.kubectl("get", "pods", "--all-namespaces", "--output=wide")
        return "\n".join([*(self.umbel("status", job) for job in jobs), pods, f"logs: {self.cluster.folder}/pods"])


@contextlib.contextmanager
def federation_on(folder: Path, *nodes: str) -> Iterator[Federation]:
    """Starts a cluster with these nodes. Nothing is installed yet."""
    with running(folder) as cluster:
        for node in nodes:
            cluster.add_node(node)
        yield Federation(cluster)
