"""The charts, rendered and installed by Helm itself."""

import json
import subprocess
from pathlib import Path
from typing import Any

import yaml

from .tools import CHECKOUT, ClusterError, built

HUB, SILO = CHECKOUT / "helm/umbel-hub", CHECKOUT / "helm/umbel-silo"
ACCOUNT = ("rbac.yaml", "serviceaccount.yaml")
Object = dict[str, Any]


class Strict(yaml.CSafeLoader):
    """Refuses a mapping with a duplicate key, as kustomize and therefore Flux do."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        keys = [self.construct_object(key) for key, _ in node.value]
        if twice := sorted({str(key) for key in keys if keys.count(key) > 1}):
            raise ClusterError(f"{', '.join(twice)} twice in one mapping{node.start_mark}")
        return super().construct_mapping(node, deep)


def helm(*args: str | Path, kubeconfig: Path | None = None, seconds: float = 900) -> str:
    """Runs Helm and returns its output. Raises an error with Helm's message if it fails."""
    reach = [f"--kubeconfig={kubeconfig}"] if kubeconfig else []
    command = [str(built("helm") / "helm"), *map(str, args), *reach]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=seconds)
    if done.returncode:
        raise ClusterError(f"helm {' '.join(map(str, args))}: {done.stderr.strip()}\n{done.stdout.strip()}".strip())
    return done.stdout


def rendered(chart: Path, *args: str | Path, release: str = "umbel", namespace: str = "umbel-system") -> list[Object]:
    """The objects that the chart would make, without a cluster."""
    text = helm("template", release, chart, f"--namespace={namespace}", *args)
    return [obj for obj in yaml.load_all(text, Loader=Strict) if obj]


def account(chart: Path, namespace: str, *args: str, release: str = "umbel") -> str:
    """Returns only the chart's service account and permissions, as input for `kubectl apply`. They are for a program
    that runs outside a pod.
    """
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    own: Object = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace, "labels": labels}}
    shown = [f"--show-only=templates/{name}" for name in ACCOUNT]
    made = rendered(chart, *shown, *args, release=release, namespace=namespace)
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": [own, *made]})
