"""Imitates Argo CD: renders an Application, applies it server-side, prunes, and runs the health checks in Lua."""

import json
from pathlib import Path
from typing import Any

import yaml
from lupa.lua51 import LuaRuntime
from umbel_cluster import charts
from umbel_cluster.cluster import Cluster
from umbel_cluster.tools import CHECKOUT

LAYOUT = CHECKOUT / "examples/gitops"
# By default, Argo CD gives a health check neither the string library nor most others.
SANDBOX = """
local script, obj = ...
getmetatable("").__index = nil
return setfenv(assert(loadstring(script)), {obj = obj, ipairs = ipairs, pairs = pairs})()
"""

Object = dict[str, Any]


def health(obj: Object) -> tuple[str, str]:
    """Returns the status and the message of the shipped health check for the object's kind."""
    lua = LuaRuntime()
    script = (LAYOUT / f"argocd/{obj['kind'].lower()}.lua").read_text()
    result = lua.execute(SANDBOX, script, lua.table_from(obj, recursive=True))
    assert isinstance(result.message, str)
    return str(result.status), result.message


def applications(repository: Path) -> dict[str, Object]:
    files = repository.glob("*/application*.yaml")
    return {each["metadata"]["name"]: each for file in files for each in yaml.safe_load_all(file.read_text())}


def render(repository: Path, name: str) -> list[Object]:
    """Returns an Application's objects. Charts come from this checkout, and everything else from ``repository``."""
    spec = applications(repository)[name]["spec"]
    objects = []
    for source in spec["sources"]:
        if "chart" in source:
            values = [f"--values={file.replace('$values', str(repository))}" for file in source["helm"]["valueFiles"]]
            chart, namespace = CHECKOUT / "helm" / source["chart"], spec["destination"]["namespace"]
            objects += charts.rendered(chart, "--skip-tests", *values, release=name, namespace=namespace)
        elif "path" in source:
            objects += [yaml.safe_load(file.read_text()) for file in (repository / source["path"]).glob("*.yaml")]
    hooks = [obj for obj in objects if "helm.sh/hook" in (obj["metadata"].get("annotations") or {})]
    assert not hooks, "hooks are not imitated"
    return objects


class ArgoCD:
    """Syncs the Applications of ``repository``, a folder with the files of `LAYOUT`."""

    def __init__(self, node: Cluster, repository: Path) -> None:
        self._node = node
        self._repository = repository
        self._tracked: dict[str, list[Object]] = {}

    def sync(self, name: str) -> None:
        wanted = render(self._repository, name)
        kept = [_identity(obj) for obj in wanted]
        removed = [obj for obj in self._tracked.get(name, ()) if _identity(obj) not in kept]
        self._kubectl(name, removed, "delete", "--cascade=foreground", "--wait=false")
        self._kubectl(name, wanted, "apply", "--server-side", "--force-conflicts", "--field-manager=argocd-controller")
        self._tracked[name] = wanted

    def delete(self, name: str) -> None:
        """Deletes an Application's objects, as its resources finalizer does."""
        self._kubectl(name, self._tracked.pop(name), "delete", "--cascade=foreground")

    def _kubectl(self, name: str, objects: list[Object], *command: str) -> None:
        destination = applications(self._repository)[name]["spec"]["destination"]["namespace"]
        if objects:
            listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
            self._node.kubectl(*command, "-n", destination, "-f", "-", input=listed, seconds=240)


def _identity(obj: Object) -> tuple[str, str | None, str]:
    return obj["kind"], obj["metadata"].get("namespace"), obj["metadata"]["name"]
