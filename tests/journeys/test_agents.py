"""The journeys through agents without a cluster. The API server, the operator, the agents and Slurm are real."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from agent.federation import Agent, running, slurm_site
from api.hub import Operator, install
from commands import umbel
from umbel_cluster import charts
from umbel_cluster.api import Api, serving
from umbel_slurm import site as slurm
from umbel_slurm.processes import PATH

from . import datasets
from .hub import Hub
from .place import CODE, fetch, result_in
from .server_pods import ServerPod, running_servers
from .table import IMAGE, OFFER, POLICY, SILOS, Journey, Object, through
from .travel import travel

pytestmark = [pytest.mark.api, pytest.mark.process]

CENTER = "with-slurm"


class HubWithAgents(Hub):
    def __init__(self, api: Api, folder: Path, servers: dict[str, ServerPod]) -> None:
        super().__init__(api, folder)
        self.data = folder / "data"
        self._api = api
        self._servers = servers
        self._agents: dict[str, Agent] = {}

    @contextlib.contextmanager
    def agent(self, silo: str, backend: Object, policy: Object = POLICY, **environment: str) -> Iterator[None]:
        datasets.write(self.data, [silo])
        (self.folder / silo).mkdir()
        access = self.folder / silo / "hub.kubeconfig"
        access.touch(0o600)
        access.write_text(umbel("silo", "add", silo, "--kubeconfig", self._api.kubeconfig))
        site = {"silo": silo, "policy": policy, "datasets": {silo: {"path": str(self.data / silo), "table": OFFER}}}
        agent = Agent(silo, self.folder / silo, site | backend, [f"--backend={name}" for name in backend], environment)
        self._agents[silo] = agent
        agent.start()
        try:
            yield
        finally:
            agent.end()
            self.kill_client(silo)

    def await_silos(self) -> None:
        self._api.kubectl("wait", "silos", "--all", "--for=condition=Ready", "--timeout=100s")

    def prepare(self, manifest: Object) -> None:
        manifest["spec"]["app"]["image"] = IMAGE

    def start(self, manifest: Object) -> None:
        if CENTER not in self.silos:
            self.apply(manifest)
            return
        # A job starts with its quorum while a client is in a queue. So there is none until Slurm has started it.
        with datasets.gate(self.data / self.silos[1] / "start"):
            self.apply(manifest)
            self.until(lambda: self.true_condition("SilosReady", "Complete", "Failed"), "the end of the queue")

    def result(self) -> Any:
        """`umbel model get` would need a pod."""
        model = self.job()["status"]["model"]
        return result_in(self.folder / "servers" / model["volume"] / model["path"])

    def signal_client(self, silo: str, number: signal.Signals) -> None:
        for pid in running(self._agents[silo].state_dir):
            with contextlib.suppress(OSError):
                if Path(f"/proc/{pid}/comm").read_text().strip() != "srun":
                    os.kill(pid, number)

    def _server(self) -> ServerPod:
        return next(pod for pod in list(self._servers.values()) if pod.job == self.name)

    def kill_server(self) -> None:
        self._server().process.kill()

    def server_metrics(self) -> str:
        return fetch(f"http://{self._server().admin_address}:9090/metrics")

    def story(self) -> str:
        agent = self._agents[self.silos[-1]]
        logs = [*self.folder.glob(f"servers/{self.name}.log"), *agent.state_dir.glob(f"clients/{self.name}*/*.log")]
        return "\n".join([super().story(), *(log.read_text()[-2500:] for log in logs)])


@pytest.fixture(scope="module")
def federation(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HubWithAgents]:
    folder = tmp_path_factory.mktemp("hub")
    with serving(tmp_path_factory.mktemp("api")) as api, contextlib.ExitStack() as stack:
        install(api, [])
        for role in charts.rendered(charts.HUB, "--show-only=templates/user-roles.yaml"):
            api.kubectl("create", "--filename=-", input=json.dumps(role))
        operator = Operator(api.kubeconfig_for("umbel-system", "umbel-operator"), folder)
        stack.callback(operator.kill)
        operator.start()
        hub = HubWithAgents(api, folder, stack.enter_context(running_servers(api, folder / "servers")))
        for silo in SILOS:
            stack.enter_context(hub.agent(silo, {"process": {"python": sys.executable, "appPath": [str(CODE)]}}))
        hub.await_silos()
        yield hub


@pytest.fixture(scope="module")
def center(federation: HubWithAgents) -> Iterator[str]:
    backend = slurm_site(appPath=[str(CODE)], pollSeconds=1)
    with slurm.running("journeys") as site, federation.agent(CENTER, backend, **{**site.environment, "PATH": PATH}):
        federation.await_silos()
        yield CENTER


@pytest.fixture
def hub(federation: HubWithAgents) -> Iterator[HubWithAgents]:
    federation.silos = SILOS
    yield federation
    federation.delete_jobs()


@through("processes")
def test_with_processes(journey: Journey, hub: HubWithAgents, tmp_path: Path) -> None:
    travel(journey, hub, tmp_path)


@pytest.mark.slurm
@through("slurm")
def test_with_slurm(journey: Journey, center: str, hub: HubWithAgents, tmp_path: Path) -> None:
    hub.silos = (*SILOS[:-1], center)
    travel(journey, hub, tmp_path)
