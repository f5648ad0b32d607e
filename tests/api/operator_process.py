"""An operator process with an API server without nodes, and a small job."""

import functools
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import psutil
from commands import umbel
from manifests import job_manifest, silo_entries
from umbel_cluster import charts, rest, tools
from umbel_cluster.api import Api

ROOT = Path(__file__).parents[2]
UMBEL = ROOT / ".venv/bin/umbel"
PATIENCE = 60.0
# The API server's garbage collector looks for new kinds of objects every 30 s, and until it knows FederatedJobs it
# tries again after pauses that double (kubernetes/pkg/controller/garbagecollector): a minute after an installation.
COLLECTED = 120.0
KINDS = (
    "/apis/apps/v1/statefulsets",
    "/apis/networking.k8s.io/v1/networkpolicies",
    *(f"/api/v1/{kind}" for kind in ("services", "configmaps", "secrets", "persistentvolumeclaims", "serviceaccounts")),
    f"{rest.UMBEL}/federatedclients",
)


class Operator:
    """``kubeconfig``, ``options``, ``environment``: used for every start."""

    def __init__(self, kubeconfig: Path, folder: Path, *options: str) -> None:
        self.kubeconfig = kubeconfig
        self.environment: dict[str, str] | None = None
        self.within: Callable[[Sequence[Any]], list[Any]] = list  # wraps its command
        self.options = [*options]
        self._log = folder / "operator.log"
        self._process: subprocess.Popen[bytes] | None = None
        self.starts = 0

    def start(self) -> None:
        self.starts += 1
        with self._log.open("ab") as log:
            command = [UMBEL, "hub", "run", "--kubeconfig", self.kubeconfig, "--http", "127.0.0.1:0", *self.options]
            self._process = subprocess.Popen(self.within(command), stderr=log, env=self.environment)

    @property
    def runs(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def find_http_port(self) -> int:
        assert self._process is not None
        sockets = psutil.Process(self._process.pid).net_connections()
        return next(int(socket.laddr.port) for socket in sockets if socket.status == psutil.CONN_LISTEN)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def log(self) -> str:
        return self._log.read_text() if self._log.exists() else ""


def manifest(name: str, silos: list[str], namespace: str = "default", **spec: Any) -> dict[str, Any]:
    sections = {
        "app": {"image": "registry.local/umbel-digits:dev", "client": "client:app"},
        "rounds": {"total": 5},
        "silos": silo_entries(silos, "digits"),
        **spec,
    }
    return job_manifest(name, sections, namespace=namespace)


def install(api: Api, silos: list[str]) -> None:
    """Installs the hub and adds the silos that do not exist yet."""
    _install_hub(api)
    for silo in silos:
        if not api.client.find(f"{rest.UMBEL}/silos/{silo}"):
            umbel("silo", "add", silo, "--kubeconfig", api.kubeconfig)


@functools.cache
def _install_hub(api: Api) -> None:
    """Runs once per API server, since no test removes the CRDs or the operator's account."""
    api.kubectl("apply", "--server-side", "-f", str(ROOT / "crds"))
    api.kubectl("apply", "--server-side", "-f", "-", input=charts.account(charts.HUB, "umbel-system"))
    for kind in ("federatedjobs", "federatedclients", "silos"):
        until(lambda kind=kind: api.client.status("GET", f"{rest.UMBEL}/{kind}") == 200, f"{kind} are served")


def gateways(api: Api) -> None:
    """Installs the definitions of the Gateway API's standard channel. No controller serves them."""
    kinds = ("gateways", "tlsroutes")
    for kind in kinds:
        text = (tools.built("gateway-api") / f"gateway.networking.k8s.io_{kind}.yaml").read_text()
        if tools.oldest():  # its CEL has no isIP, and the Gateway API of its time did not use it
            text = text.replace("!isIP(h)", "true")
        api.kubectl("apply", "--server-side", "-f", "-", input=text)
    names = [f"crd/{kind}.gateway.networking.k8s.io" for kind in kinds]
    api.await_definitions(*names)


def until(
    true: Callable[[], Any],
    what: str,
    seconds: float = PATIENCE,
    told: Callable[[], str] = lambda: "",
    every: float = 0.25,
    anew: Callable[[], object] = lambda: None,
) -> Any:
    """Polls a condition. A poll may start a program, so polls take at most half of the time. The timeout restarts
    whenever the value of ``anew`` changes.
    """
    end, before = time.monotonic() + seconds, anew()
    while (looked := time.monotonic()) < end:
        if found := true():
            return found
        if (now := anew()) != before:
            end, before = time.monotonic() + seconds, now
        time.sleep(max(every, time.monotonic() - looked))
    raise AssertionError(f"{what}: not within {seconds:.0f} s\n{told()}")


def beat(client: rest.Client, lease: dict[str, Any]) -> None:
    """Writes the heartbeat of a silo's agent. A failed write is ignored."""
    leases = f"/apis/coordination.k8s.io/v1/namespaces/{lease['metadata']['namespace']}/leases"
    if client.status("PATCH", f"{leases}/{lease['metadata']['name']}", lease) == 404:
        client.status("POST", leases, lease)


def made(api: Api, job: str) -> dict[str, Any]:
    """Returns the objects of a job by kind, namespace and name."""
    listed = [item for kind in KINDS for item in api.client.listed(kind, f"umbel.dev/job={job}")]
    return {f"{i['kind']} {i['metadata']['namespace']}/{i['metadata']['name']}": i for i in listed}


def condition(api: Api, job: str, type_: str) -> dict[str, Any]:
    """Returns a condition of the job's status; empty if there is none."""
    return next((entry for entry in status(api, job).get("conditions", ()) if entry["type"] == type_), {})


def status(api: Api, job: str) -> dict[str, Any]:
    found = api.client.find(f"{rest.UMBEL}/namespaces/default/federatedjobs/{job}") or {}
    return dict(found.get("status") or {})


def clients(api: Api, job: str) -> list[dict[str, Any]]:
    return api.client.listed(f"{rest.UMBEL}/federatedclients", f"umbel.dev/job={job}")
