"""Waits for the cluster. If a pod's image cannot be pulled, the wait ends at once, and not after its time limit."""

import time
from collections.abc import Callable

from umbel_cluster.tools import ClusterError

from .ownership import NAMESPACES
from .target import Kubernetes, Object

PATIENCE = 600.0  # seconds for each step, which may include the pull of an image
POLL_SECONDS = 2.0  # each poll starts kubectl
PODS_SECONDS = 10.0  # how often the pods are looked at
PULL_SECONDS = 30.0  # how long pulls may fail, since a kubelet's next try often works


def wait(kube: Kubernetes, what: str, happened: Callable[[], bool]) -> None:
    """Raises ClusterError with ``what``, which completes the words "waiting for"."""
    began = looked = pulls_worked = time.monotonic()
    while not happened():
        time.sleep(POLL_SECONDS)
        now = time.monotonic()
        if now - looked < PODS_SECONDS:
            continue
        looked = now
        pods = [pod for namespace in NAMESPACES for pod in kube.get("pods", f"--namespace={namespace}")]
        if not (fault := next(filter(None, map(failed_pull, pods)), "")):
            pulls_worked = now
        elif now - pulls_worked > PULL_SECONDS:
            raise ClusterError(fault)
        if now - began > PATIENCE:
            raise ClusterError(
                f"gave up waiting for {what} after {PATIENCE:.0f} s; see `kubectl get fj,silos,pods -A "
                f"--kubeconfig {kube.kubeconfig}`. `make demo` goes on from here"
            )


def failed_pull(pod: Object) -> str:
    """Returns a message if the pod's node cannot pull its image, and else ""."""
    for status in pod.get("status", {}).get("containerStatuses", ()):
        waiting = status["state"].get("waiting", {})
        if waiting.get("reason") in ("ErrImagePull", "ImagePullBackOff"):
            return (
                f"the pod {pod['metadata']['namespace']}/{pod['metadata']['name']} cannot pull its image: "
                f"{waiting.get('message', status['image'])}; the nodes must reach REGISTRY under the same name as this "
                "machine, and if it has a password they need LOGIN=FILE"
            )
    return ""


def rolled_out(kube: Kubernetes, namespace: str, name: str) -> bool:
    """Whether the Deployment's pods are all of its newest version, and are ready."""
    (found,) = kube.get("deployment", name, f"--namespace={namespace}")
    status = found.get("status", {})
    counts = {status.get(count) for count in ("replicas", "updatedReplicas", "readyReplicas")}
    return counts == {found["spec"]["replicas"]} and status["observedGeneration"] == found["metadata"]["generation"]
