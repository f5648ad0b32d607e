"""A hub without a kubelet: the API server and the operator are real. This module does the work of nodes and agents,
with real server and client processes.

Services have loopback addresses, so that the operator reaches the server.
"""

import contextlib
import itertools
import json
import signal
import subprocess
import threading
import time
import urllib.request
from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from api.operator_process import PATIENCE, UMBEL, beat, install, until
from process.harness import APP, Control, Processes
from umbel_cluster.plane import ControlPlane, Ports, kubectl
from umbel_cluster.ports import free_port
from umbel_cluster.processes import Components, stopping
from umbel_cluster.rest import UMBEL as UMBEL_API

from umbel import __version__
from umbel.wire import pki
from umbel_operator.agent.loop.heartbeat import lease
from umbel_operator.api import names

OWN_APP = Path(__file__).parent / "app"
SERVICES = "127.96.0.0/16"
BEAT_SECONDS = 5.0
LONG = 3 * PATIENCE
CORE = "/api/v1"
GROUPS = {
    "federatedjobs": UMBEL_API,
    "federatedclients": UMBEL_API,
    "statefulsets": "/apis/apps/v1",
}


def path(kind: str, namespace: str, name: str) -> str:
    return f"{GROUPS.get(kind, CORE)}/namespaces/{namespace}/{kind}/{name}"


def text(address: str) -> bytes:
    """Returns the text of a process's /metrics."""
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=30) as answer:
        return bytes(answer.read())


class Hub:
    """``silos``: known to the hub from the start."""

    def __init__(self, control: ControlPlane, processes: Processes, silos: list[str]) -> None:
        self.kubeconfig = control.kubeconfig
        self.client = control.client
        self.folder = control.folder
        self.processes = processes
        self.plain = f"127.0.0.1:{free_port()}"
        self._components = control.components
        self._start_api = control.start_api
        self._beating: set[str] = set()
        self._stop = threading.Event()
        self._heart = threading.Thread(target=self._beat)
        install(self, silos)  # type: ignore[arg-type]  # what it needs is here
        self._heart.start()

    def kubectl(self, *args: str, input: str | None = None) -> str:
        return kubectl(self.kubeconfig, *args, input=input)

    def get(self, kind: str, name: str, namespace: str = "default") -> dict[str, Any]:
        found = self.client.find(path(kind, namespace, name))
        assert found is not None, f"there is no {name} among the {kind} of {namespace}"
        return found

    def listed(self, kind: str, job: str) -> list[dict[str, Any]]:
        return self.client.listed(f"{GROUPS.get(kind, CORE)}/{kind}", f"{names.JOB}={job}")

    def start_operator(self) -> subprocess.Popen[str]:
        arguments = ["hub", "run", "--kubeconfig", self.kubeconfig, "--http", self.plain]
        return self.processes.start(arguments, program=(UMBEL,), output=self.folder / "operator.log")

    def apply(self, obj: dict[str, Any]) -> None:
        self.kubectl("apply", "-f", "-", input=json.dumps(obj))

    @contextlib.contextmanager
    def without_api(self) -> Iterator[None]:
        """Stops the API server for the duration of the block."""
        self.agents()
        self._components.stop("apiserver", signal.SIGKILL)
        try:
            yield
        finally:
            self._start_api()

    # ---- what an agent does

    def agents(self, *silos: str) -> None:
        """Makes only these silos' agents send heartbeats."""
        self._beating = set(silos)

    def _beat(self) -> None:
        while not self._stop.wait(BEAT_SECONDS):
            for silo in sorted(self._beating):
                namespace = names.silo_namespace(silo)
                beat(self.client, lease(namespace, "test", __version__, "kubernetes", ["any"], time.time()))

    def close(self) -> None:
        self._stop.set()
        self._heart.join()


class Job:
    """A FederatedJob once the operator has made what belongs to it."""

    def __init__(self, hub: Hub, manifest: dict[str, Any], folder: Path) -> None:
        self.name = manifest["metadata"]["name"]
        self.control = Control(folder / "control")
        self.metrics = ""
        self._hub = hub
        self._folder = folder
        self._clients: dict[str, tuple[list[Any], subprocess.Popen[str]]] = {}
        hub.apply(manifest)
        self.uid = hub.get("federatedjobs", self.name)["metadata"]["uid"]

    @property
    def status(self) -> dict[str, Any]:
        return self._hub.get("federatedjobs", self.name).get("status") or {}

    def history(self) -> list[dict[str, Any]]:
        """Returns the records of all rounds, from the server's own file."""
        (file,) = (self._folder / "state").rglob("history.jsonl")
        return [json.loads(line) for line in file.read_text().splitlines()]

    # ---- what a node does

    def start_server(self) -> subprocess.Popen[str]:
        hub, name = self._hub, self.name
        kinds = ("statefulsets", "configmaps", "services", "pods")
        until(lambda: sum(len(hub.listed(kind, name)) for kind in kinds) >= 5, "the server's objects", LONG)
        tls, state = self._folder / "server-tls", self._folder / "state"
        tls.mkdir(exist_ok=True)
        for file, text in hub.get("secrets", names.server_tls(name))["data"].items():
            (tls / file).write_bytes(b64decode(text))
        job = self._folder / "job.json"
        job.write_text(hub.get("configmaps", names.server(name))["data"]["job.json"])
        services = (hub.get("services", found) for found in (names.server(name), names.admin(name)))
        federation, admin = (service["spec"]["clusterIP"] for service in services)
        self.metrics = f"{admin}:9090"
        arguments = [
            *("server", "--job", job, "--state", state, "--uid", self.uid, "--tls", tls),
            *("--path", APP, "--path", OWN_APP),
            *("--listen", f"grpcs://{federation}:8443", "--admin", f"{admin}:9443", "--http", self.metrics),
            *("--operator", pki.operator_id(pki.TRUST_DOMAIN)),
        ]
        environment = {"UMBEL_TEST_CONTROL": str(self.control.folder)}
        process = hub.processes.start(arguments, environment=environment, output=self._folder / "server.log")
        self._container({"running": {}}, restarts=0)
        return process

    def end_with(self, process: subprocess.Popen[str]) -> None:
        """The server's process has ended, and ends again each time that it is started, until that fails the job."""
        code = process.wait(LONG)
        ended = {"terminated": {"exitCode": code, "message": (self._folder / "server.log").read_text()[-2000:]}}
        restarts = itertools.count(1)

        def failed() -> bool:
            self._container(ended, next(restarts), last=ended)
            conditions = self.status.get("conditions", [])
            return any(condition["type"] == "Failed" and condition["status"] == "True" for condition in conditions)

        until(failed, "the job to be failed", LONG)

    def _container(self, state: dict[str, Any], restarts: int, last: dict[str, Any] | None = None) -> None:
        """The operator removes the pod of a job that fails, also between two of these requests."""
        container = {"state": state, "name": "server", "image": "-", "imageID": "-", "ready": "running" in state}
        if last is not None:
            container["lastState"] = last
        body = {"status": {"containerStatuses": [{**container, "restartCount": restarts}]}}
        for meta in (pod["metadata"] for pod in self._hub.listed("pods", self.name)):
            status = f"{path('pods', meta['namespace'], meta['name'])}/status"
            assert self._hub.client.status("PATCH", status, body) in (200, 404)

    def _patch(self, kind: str, obj: dict[str, Any], body: dict[str, Any]) -> None:
        meta = obj["metadata"]
        assert self._hub.client.status("PATCH", f"{path(kind, meta['namespace'], meta['name'])}/status", body) == 200

    # ---- what an agent does

    def start_clients(self, silos: list[str]) -> None:
        hub = self._hub

        def wanted() -> list[dict[str, Any]]:
            return [client for client in hub.listed("federatedclients", self.name) if client["spec"]["silo"] in silos]

        until(lambda: len(wanted()) == len(silos), "the FederatedClients", LONG)
        for client in wanted():
            self._start_client(client)

    def _start_client(self, client: dict[str, Any]) -> None:
        silo, meta = client["spec"]["silo"], client["metadata"]
        folder = self._folder / silo
        (folder / "tls").mkdir(parents=True, exist_ok=True)
        request, key = pki.new_request()
        condition = {"reason": "Running", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}
        conditions = [{"type": type_, "status": "True", **condition} for type_ in ("Accepted", "Ready")]
        self._patch(
            "federatedclients", client, {"status": {"certificateRequest": request.decode(), "conditions": conditions}}
        )

        def signed() -> dict[str, Any] | None:
            spec: dict[str, Any] = self._hub.get("federatedclients", meta["name"], meta["namespace"])["spec"]
            return spec if spec.get("certificate") and (spec.get("server") or {}).get("url") else None

        spec = until(signed, f"a certificate for {silo}", LONG)
        files = {"tls.crt": spec["certificate"], "ca.crt": spec["authorities"], "tls.key": key.decode()}
        for name, text in files.items():
            (folder / "tls" / name).write_text(text)
        arguments = [
            *("client", "--server", spec["server"]["url"], "--server-name", spec["server"]["name"]),
            *("--tls", folder / "tls", "--path", APP, "--path", OWN_APP),
            *("--client", spec["app"]["client"], "--silo", silo),
            *("--dataset", spec["dataset"], "--state", folder / "state"),
        ]
        self._begin(silo, arguments)

    def _begin(self, silo: str, arguments: list[Any]) -> None:
        environment = {"UMBEL_TEST_CONTROL": str(self.control.folder)}
        output = self._folder / silo / "log"
        process = self._hub.processes.start(arguments, environment=environment, output=output)
        self._clients[silo] = arguments, process

    def restart_ended(self) -> None:
        """Clients whose processes have ended are started again."""
        for silo, (arguments, process) in list(self._clients.items()):
            if process.poll() is not None:
                self._begin(silo, arguments)


@contextlib.contextmanager
def running(folder: Path, processes: Processes, silos: list[str]) -> Iterator[Hub]:
    ports = Ports(*(free_port() for _ in range(3)))
    with stopping(Components(folder / "logs")) as components:
        control = ControlPlane(folder, components, "127.0.0.1", [], ports, services=SERVICES)
        control.start("controller-manager")
        hub = Hub(control, processes, silos)
        try:
            with control.client.keeping_connections():
                yield hub
        finally:
            hub.close()
            processes.end()  # before the API server that they talk to
