"""Runs the demo's two jobs, and fetches their reports."""

from pathlib import Path

import yaml
from umbel_cluster.tools import ClusterError

from .ownership import JOBS
from .publishing import FILES, Images
from .target import Kubernetes, Object, Registry, condition
from .waiting import wait

KINDS = ("training", "analysis")


def name_of(kind: str) -> str:
    return f"demo-{kind}"


def run(kube: Kubernetes, registry: Registry, images: Images, kind: str) -> None:
    """Returns when the job is Complete. One that is Complete already stays, and any other starts again."""
    name, where = name_of(kind), f"--namespace={JOBS}"
    if any(condition(job, "Complete") for job in kube.get("federatedjob", name, where)):
        return
    kube.kubectl("delete", "federatedjob", name, where, "--ignore-not-found")
    kube.apply(manifest(registry, images, kind))

    def complete() -> bool:
        for job in kube.get("federatedjob", name, where):
            if failed := condition(job, "Failed"):
                raise ClusterError(f"the job {name} has failed: {failed['message']}; `make demo` starts it again")
            return bool(condition(job, "Complete"))
        raise ClusterError(f"the job {name} was deleted while it ran; `make demo` starts it again")

    wait(kube, f"the job {name}", complete)


def manifest(registry: Registry, images: Images, kind: str) -> Object:
    job: Object = yaml.safe_load((FILES / f"{kind}.yaml").read_text("utf-8"))
    job["metadata"]["namespace"] = JOBS
    if kind == "training":
        job["spec"]["app"]["image"] = images["training"]
    if registry.pull_secrets:
        job["spec"]["server"] = {"imagePullSecrets": registry.pull_secrets}
    return job


def write_report(kube: Kubernetes, kind: str, folder: Path) -> Path:
    path = folder / f"{kind}.html"
    kube.umbel("model", "report", name_of(kind), f"--namespace={JOBS}", f"--out={path}")
    return path
