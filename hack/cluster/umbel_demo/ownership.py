"""Tells what the demo has made from what was in a cluster before, and removes only the former.

The demo's namespaces have a label. Everything else that it makes is in them, or belongs to the Helm release of its hub.
"""

import json

from umbel_cluster.tools import ClusterError

from .target import PULL_SECRET, Kubernetes, Object, Registry, new_object, own_architecture

LABEL = "umbel.dev/demo"
RELEASE = "umbel"
HUB, JOBS = "umbel-system", "umbel-demo"  # `umbel silo` and `umbel hub` look for the hub in the first by default
SILOS = {f"silo-{number}": f"umbel-demo-silo-{number}" for number in (1, 2, 3)}  # each silo's namespace
NAMESPACES = (HUB, JOBS, *SILOS.values())
DEFINITIONS = ("federatedjobs.umbel.dev", "federatedclients.umbel.dev", "silos.umbel.dev")
DEFAULT_CLASS = "storageclass.kubernetes.io/is-default-class"
INSTEAD = "name another cluster, or run `make demo` without KUBECONFIG and REGISTRY"


def check(kube: Kubernetes) -> None:
    """Raises ClusterError if the demo cannot run in this cluster, or would take over something. Changes nothing."""
    for found in kube.get("namespace", *NAMESPACES):
        name = found["metadata"]["name"]
        if LABEL not in found["metadata"].get("labels", {}):
            raise ClusterError(f"the cluster has a namespace {name} that the demo did not make; {INSTEAD}")
        if found["metadata"].get("deletionTimestamp"):
            raise ClusterError(f"the namespace {name} is being deleted; try again when it is gone")
    if kube.get("crd", *DEFINITIONS) and not _has_own_hub(kube):
        raise ClusterError(f"the cluster has Umbel's CustomResourceDefinitions, and can have only one hub; {INSTEAD}")
    if not any(each["metadata"].get("annotations", {}).get(DEFAULT_CLASS) == "true" for each in kube.get("sc")):
        raise ClusterError(f"the cluster has no default StorageClass; annotate one with {DEFAULT_CLASS}=true")
    own = own_architecture()
    if others := {node["status"]["nodeInfo"]["architecture"] for node in kube.get("nodes")} - {own}:
        raise ClusterError(f"the cluster has {min(others)} nodes, but this machine builds images for {own}; {INSTEAD}")


def create_namespaces(kube: Kubernetes, registry: Registry) -> None:
    labels = {LABEL: "true", "pod-security.kubernetes.io/enforce": "restricted"}
    objects: list[Object] = []
    for name in NAMESPACES:
        objects.append({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
        if registry.login:
            content = {".dockerconfigjson": registry.login.read_text()}
            kind = "kubernetes.io/dockerconfigjson"
            objects.append(new_object("v1", "Secret", PULL_SECRET, name, type=kind, stringData=content))
    kube.apply(*objects)


def remove(kube: Kubernetes) -> bool:
    """Removes the demo from a cluster that stays. Returns whether there was one. Raises ClusterError."""
    own = _own_namespaces(kube)
    if _has_own_hub(kube):
        if kube.get("crd", *DEFINITIONS):
            _refuse_if_others_use_the_hub(kube)
            # This is the command of the chart's hook. Run from here, it also works if the nodes cannot pull its image.
            kube.umbel("hub", "uninstall", "--yes")
        kube.helm("uninstall", RELEASE, f"--namespace={HUB}", "--no-hooks")
    if own:
        kube.kubectl("delete", "namespace", *own, "--ignore-not-found", "--timeout=300s")
    return bool(own)


def has_release(kube: Kubernetes, namespace: str) -> bool:
    return bool(kube.kubectl("get", "secret", f"--namespace={namespace}", f"-lowner=helm,name={RELEASE}", "-oname"))


def install_chart(kube: Kubernetes, chart: list[str], namespace: str, values: Object, *options: str) -> None:
    """Installs or upgrades a chart. It does not wait for the pods. ``chart``: from `Registry.locate_chart`."""
    words = ("upgrade", "--install", RELEASE, *chart, f"--namespace={namespace}", "--values=-", *options)
    kube.helm(*words, input=json.dumps(values))


def _own_namespaces(kube: Kubernetes) -> list[str]:
    labeled = {found["metadata"]["name"] for found in kube.get("namespace", f"--selector={LABEL}")}
    return [name for name in NAMESPACES if name in labeled]


def _has_own_hub(kube: Kubernetes) -> bool:
    return HUB in _own_namespaces(kube) and has_release(kube, HUB)


def _refuse_if_others_use_the_hub(kube: Kubernetes) -> None:
    """All jobs and silos go with the hub, also those that a user has added."""
    for job in (found["metadata"] for found in kube.get("federatedjobs", "--all-namespaces")):
        if job["namespace"] != JOBS:
            raise ClusterError(
                f"the job {job['namespace']}/{job['name']} is not the demo's, but would go with its hub; "
                f"first run `kubectl delete fj {job['name']} -n {job['namespace']}`"
            )
    for name in (found["metadata"]["name"] for found in kube.get("silos")):
        if name not in SILOS:
            raise ClusterError(
                f"the silo {name} is not the demo's, but would go with its hub; first run `umbel silo remove {name}`"
            )
