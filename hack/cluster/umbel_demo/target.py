"""The cluster and the registry that the demo uses, and the programs that reach them.

Every program gets the kubeconfig as an argument. None may find a cluster in the environment or the home folder.
"""

import functools
import json
import os
import platform
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from umbel_cluster.archives import ARCHITECTURES
from umbel_cluster.images import VERSION
from umbel_cluster.tools import ClusterError, built

from umbel.images.builder import registry_of

Object = dict[str, Any]
UMBEL = Path(sys.executable).with_name("umbel")
PULL_SECRET = "umbel-demo-registry"
# Helm lets some of these override a kubeconfig, and clients in a pod fall back on others.
OTHER_CLUSTERS = ("KUBECONFIG", "KUBERNETES_", "HELM_KUBE", "HELM_NAMESPACE", "HELM_DRIVER")


@dataclass(frozen=True)
class Registry:
    """The place for the demo's images.

    ``address``: a host, and perhaps a path. ``plain_http``: whether it has no TLS. ``login``: a file like Docker's
    config.json, with which images are pushed and pulled. ``release``: the place where `make release` has published
    Umbel's images and charts, if the demo takes them from there.
    """

    address: str
    plain_http: bool = False
    login: Path | None = None
    release: str = ""

    @property
    def prefix(self) -> str:
        """The demo has a path of its own, so that it overwrites no image that `make release` has pushed."""
        return f"{self.address}/umbel-demo"

    def name_released(self, image: str) -> str:
        """Returns the release's image of this kind, such as "client", in the clone's version."""
        return f"{self.release}/umbel-{image}:{VERSION}"

    def locate_chart(self, own: Path) -> list[str]:
        """Returns Helm's arguments for the release's chart, or without a release for the clone's ``own``."""
        if not self.release:
            return [str(own)]
        is_plain = self.plain_http and registry_of(self.release) == registry_of(self.address)
        return [f"oci://{self.release}/charts/{own.name}", f"--version={VERSION}", *(["--plain-http"] * is_plain)]

    @property
    def pull_secrets(self) -> list[Object]:
        return [{"name": PULL_SECRET}] if self.login else []


@dataclass(frozen=True)
class Kubernetes:
    """Runs kubectl, Helm and `umbel` against one cluster. All methods raise ClusterError."""

    kubeconfig: Path

    def kubectl(self, *words: str | Path, input: str = "") -> str:
        return self._run(kubectl(), words, input)

    def helm(self, *words: str | Path, input: str = "") -> str:
        return self._run(helm(), words, input)

    def umbel(self, *words: str | Path) -> str:
        return self._run(UMBEL, words, "")

    def get(self, *words: str) -> list[Object]:
        """Returns the objects that `kubectl get` finds, which may be none."""
        found = json.loads(self.kubectl("get", *words, "--ignore-not-found", "--output=json") or '{"items": []}')
        return list(found["items"]) if "items" in found else [found]

    def apply(self, *objects: Object) -> None:
        listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        self.kubectl("apply", "--server-side", "--force-conflicts", "--filename=-", input=listed)

    def _run(self, program: Path, words: tuple[str | Path, ...], input: str) -> str:
        environment = {name: value for name, value in os.environ.items() if not name.startswith(OTHER_CLUSTERS)}
        environment["KUBECACHEDIR"] = str(self.kubeconfig.with_name("kubectl-cache"))
        command = [program, *words, f"--kubeconfig={self.kubeconfig}"]
        done = subprocess.run(command, input=input, env=environment, capture_output=True, text=True)
        if done.returncode:
            said = (done.stderr or done.stdout).strip().rpartition("\n")[2]
            raise ClusterError(f"`{program.name} {' '.join(map(str, words[:3]))}` failed: {said}")
        return done.stdout


def kubectl() -> Path:
    """Prefers the user's kubectl, since building Kubernetes only for that program can take half an hour."""
    return Path(shutil.which("kubectl") or built("kubernetes") / "kubectl")


@functools.cache
def helm() -> Path:
    """Prefers the user's Helm, if it is version 4."""
    own = shutil.which("helm")
    if own and subprocess.run([own, "version", "--short"], capture_output=True, text=True).stdout.startswith("v4."):
        return Path(own)
    return built("helm") / "helm"


def own_architecture() -> str:
    """Returns this machine's, in the word of images and nodes. macOS uses that word itself."""
    return ARCHITECTURES.get(platform.machine(), platform.machine())


def new_object(api: str, kind: str, name: str, namespace: str, **fields: Any) -> Object:
    return {"apiVersion": api, "kind": kind, "metadata": {"name": name, "namespace": namespace}, **fields}


def restricted_pod(registry: Registry, container: Object, volumes: dict[str, Object]) -> Object:
    """Returns the spec of a pod that meets Pod Security `restricted`. Each volume is mounted at /NAME."""
    confined = {
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        "resources": {"requests": {"cpu": "10m", "memory": "64Mi"}, "limits": {"cpu": "1", "memory": "512Mi"}},
        "volumeMounts": [{"name": name, "mountPath": f"/{name}"} for name in volumes],
    }
    return {
        "automountServiceAccountToken": False,
        "imagePullSecrets": registry.pull_secrets,
        "securityContext": {"runAsNonRoot": True, "fsGroup": 65532, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container | confined],
        "volumes": [{"name": name, **source} for name, source in volumes.items()],
    }


def condition(found: Object, kind: str) -> Object | None:
    """Returns the object's condition of that type, if it is true."""
    conditions = found.get("status", {}).get("conditions", ())
    return next((each for each in conditions if (each["type"], each["status"]) == (kind, "True")), None)
