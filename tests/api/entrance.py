"""An entrance process with the permissions that the hub's chart gives it, and the operator's certificate."""

import contextlib
import json
import subprocess
import urllib.request
from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path

from umbel_cluster import charts
from umbel_cluster.api import Api
from umbel_cluster.ports import free_port

from umbel_operator.hub.entrance import certificate

from .operator_process import UMBEL, until


@contextlib.contextmanager
def entrance(api: Api, folder: Path, join: str, port: int, host: str = "127.0.0.1") -> Iterator[str]:
    """Yields the address of its metrics, once it is ready. ``join``: the operator's --entrance-join."""
    only = "--show-only=templates/entrance-account.yaml", "--set=entrance.url=https://hub.example.org"
    account = charts.rendered(charts.HUB, *only, namespace="umbel-system")
    api.kubectl("apply", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": account}))
    http, log = f"127.0.0.1:{free_port()}", folder / "entrance.log"
    path = f"/api/v1/namespaces/umbel-system/secrets/{certificate.SECRET}"
    for name, content in until(lambda: api.client.find(path), "the entrance's certificate")["data"].items():
        (folder / name).write_bytes(b64decode(content))
    words = ["--listen", f"{host}:{port}", "--http", http, "--join", join, f"--tls={folder}"]
    words += ["--kubeconfig", str(api.kubeconfig_for("umbel-system", "umbel-entrance"))]

    def ready() -> bool:
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{http}/readyz", timeout=60):
            return True
        return False

    with log.open("ab") as output, subprocess.Popen([UMBEL, "hub", "entrance", *words], stderr=output) as process:
        try:
            until(ready, "the entrance is ready", told=log.read_text)
            yield http
        finally:
            process.terminate()
