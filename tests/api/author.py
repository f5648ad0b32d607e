"""Somebody who has only the chart's role for authors of jobs."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

from e2e.hub_backend import person
from umbel_cluster import charts
from umbel_cluster.api import Api

from .operator_process import install


@contextlib.contextmanager
def author_kubeconfig(api: Api, folder: Path) -> Iterator[Path]:
    """Yields the author's kubeconfig. The API server outlives a module, and a worker may return to it, so the roles and
    the person are removed."""
    install(api, [])
    items = charts.rendered(charts.HUB, "--show-only=templates/user-roles.yaml")
    roles = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    api.kubectl("create", "--filename=-", input=roles)
    try:
        yield person(api, "--clusterrole=umbel-job-author", "default", folder / "ada")
    finally:
        api.kubectl("delete", "rolebinding,serviceaccount", "ada", "--namespace=default", "--ignore-not-found")
        api.kubectl("delete", "--filename=-", input=roles)
