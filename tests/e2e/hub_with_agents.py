"""A hub whose silos have real agents, and run their clients without pods."""

import contextlib
import json
import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from agent.silos_with_agents import Agent, running
from api.operator_process import Operator, install
from commands import umbel, umbel_notes
from ordinary_user import OrdinaryUser
from umbel_cluster import charts
from umbel_cluster.api import Api, serving

from . import datasets
from .backend import fetch, result_in
from .hub_backend import Hub
from .server_pods import ServerPod, running_servers
from .table import IMAGE, OFFER, POLICY, Object

CENTER = "with-slurm"
SERVER_ROOM = "with-podman"


class HubWithAgents(Hub):
    def __init__(self, api: Api, folder: Path, servers: dict[str, ServerPod]) -> None:
        super().__init__(api, folder)
        self.data = folder / "data"
        self._api = api
        self._servers = servers
        self._agents: dict[str, Agent] = {}
        self.image_for: Callable[[Object], str] = lambda app: IMAGE
        self.operator: Operator | None = None

    @property
    def api(self) -> Api:
        return self._api

    @contextlib.contextmanager
    def agent(
        self,
        silo: str,
        backend: Object,
        policy: Object = POLICY,
        user: OrdinaryUser | None = None,
        table: Object = OFFER,
        **environment: str,
    ) -> Iterator[None]:
        datasets.write(self.data, [silo])
        (self.folder / silo).mkdir()
        access = self.folder / silo / "hub.kubeconfig"
        access.touch(0o600)
        access.write_text(umbel("silo", "add", silo, "--kubeconfig", self._api.kubeconfig))
        site = {"silo": silo, "policy": policy, "datasets": {silo: {"path": str(self.data / silo), "table": table}}}
        agent = Agent(silo, self.folder / silo, site | backend, [f"--backend={name}" for name in backend], environment)
        if user is not None:
            self.folder.chmod(0o711)
            user.give(agent.folder)
            agent.within = user.prefix
        self._agents[silo] = agent
        agent.start()
        try:
            yield
        finally:
            agent.end()
            self.kill_client(silo)

    def ask_agent(self, silo: str, *words: str) -> str:
        return self._agents[silo].ask(*words)

    def time_totals(self, silo: str) -> str:
        agent = self._agents[silo]
        backend = [option for option in agent.options if option.startswith("--backend")]
        where = [f"--site={agent.folder}/site.yaml", f"--state-dir={agent.state_dir}", *backend]
        return umbel_notes("agent", "metrics", self.name, *where)

    def fetch_files(self, silo: str) -> Path:
        new_folder = self._agents[silo].folder / f"{self.name}.files"  # the agent's user may write only there
        self.ask_agent(silo, "files", self.name, "-o", str(new_folder))
        return new_folder

    def stop_agent(self, silo: str) -> None:
        self._agents[silo].end(signal.SIGKILL)

    def start_agent(self, silo: str) -> None:
        self._agents[silo].start()

    def uninstall_agent(self, silo: str) -> None:
        self.ask_agent(silo, "uninstall")

    def damage_record(self, silo: str) -> None:
        with max(self._agents[silo].state_dir.glob("audit/*.jsonl")).open("a") as part:
            part.write("damaged\n")

    def set_policy(self, silo: str, key: str, value: object) -> None:
        agent = self._agents[silo]
        agent.end()
        agent.site["policy"] = {**agent.site["policy"], key: value}
        agent.start()

    def runs_client(self, silo: str) -> bool:
        if self._podman(silo):
            listing = [*self._podman(silo), "ps", "--quiet", f"--filter=label=umbel.dev/job={self.name}"]
            return bool(subprocess.check_output(listing))
        return bool(running(self._agents[silo].state_dir / "clients" / self.name))

    def _podman(self, silo: str) -> list[str]:
        """Returns the command that calls the silo's engine as its user; nothing if it has none."""
        agent = self._agents[silo]
        container = agent.site.get("process", {}).get("container")
        return [*agent.within, container["program"]] if container else []

    def remove_silo(self, silo: str) -> None:
        umbel("silo", "remove", silo, "--kubeconfig", self._api.kubeconfig)

    def await_silos(self) -> None:
        self._api.kubectl("wait", "silos", "--all", "--for=condition=Ready", "--timeout=100s")

    def prepare(self, manifest: Object) -> None:
        app = manifest["spec"]["app"]
        app["image"] = self.image_for(app) if SERVER_ROOM in self.silos else IMAGE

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
        if self._podman(silo):
            subprocess.run(
                [*self._podman(silo), "kill", "--all", f"--signal={number.name}"], capture_output=True, check=True
            )
            return
        for pid in running(self._agents[silo].state_dir):
            with contextlib.suppress(OSError):
                if Path(f"/proc/{pid}/comm").read_text().strip() != "srun":
                    os.kill(pid, number)

    def _server(self) -> ServerPod:
        return next(pod for pod in list(self._servers.values()) if pod.job == self.name)

    def kill_server(self) -> None:
        self._server().process.kill()

    def follow_server(self) -> ServerPod:
        """Returns the server's pod once the operator has removed it."""
        pod = self.until(lambda: next((p for p in list(self._servers.values()) if p.job == self.name), None), "its pod")
        self.until(lambda: pod not in list(self._servers.values()), "the end of the server's pod")
        return pod

    def server_metrics(self) -> str:
        return fetch(f"http://{self._server().admin_address}:9090/metrics")

    def operator_metrics(self) -> str:
        assert self.operator is not None
        return fetch(f"http://127.0.0.1:{self.operator.find_http_port()}/metrics")

    def story(self) -> str:
        agent = self._agents[self.silos[-1]]
        logs = [*self.folder.glob(f"servers/{self.name}.log"), *agent.state_dir.glob(f"clients/{self.name}*/*.log")]
        return "\n".join([super().story(), *(log.read_text()[-2500:] for log in logs)])


@contextlib.contextmanager
def hub_without_silos(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HubWithAgents]:
    folder = tmp_path_factory.mktemp("hub")
    with serving(tmp_path_factory.mktemp("api")) as api, contextlib.ExitStack() as stack:
        install(api, [])
        for role in charts.rendered(charts.HUB, "--show-only=templates/user-roles.yaml"):
            api.kubectl("create", "--filename=-", input=json.dumps(role))
        operator = Operator(api.kubeconfig_for("umbel-system", "umbel-operator"), folder)
        stack.callback(operator.kill)
        operator.start()
        hub = HubWithAgents(api, folder, stack.enter_context(running_servers(api, folder / "servers")))
        hub.operator = operator
        yield hub
