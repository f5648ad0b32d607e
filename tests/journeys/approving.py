"""A hub of its own for one test, whose silos have agents with processes and approve jobs by hand."""

from __future__ import annotations

import contextlib
import json
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from agent.federation import running
from api.hub import Operator, install
from umbel_cluster import charts, plane
from umbel_cluster.api import Api, serving

from .place import CODE
from .server_pods import running_servers
from .table import POLICY
from .test_agents import HubWithAgents


class ApprovingHub(HubWithAgents):
    @property
    def api(self) -> Api:
        return self._api

    def approve(self, job: str, *options: str) -> None:
        """Approves once the job waits for that, as it would for people."""
        self.name = job
        self.until(lambda: "WaitingForApproval" in str(self.job().get("status")), "the wait for approvals")
        for agent in self._agents.values():
            requests = agent.state_dir / "approvals/requests.json"
            self.until(lambda file=requests: file.exists() and job in file.read_text(), "a request")
            agent.ask("approve", job, *options)

    def patch(self, **spec: object) -> None:
        plane.kubectl(self._author, "patch", "fj", self.name, "--type=merge", "--patch", json.dumps({"spec": spec}))

    def clients_of(self, silo: str) -> list[int]:
        return running(self._agents[silo].state_dir)


@contextlib.contextmanager
def approving_hub(folder: Path, silos: Sequence[str], client: str) -> Iterator[ApprovingHub]:
    (folder / "api").mkdir()
    with serving(folder / "api") as api, contextlib.ExitStack() as stack:
        install(api, [])
        for role in charts.rendered(charts.HUB, "--show-only=templates/user-roles.yaml"):
            api.kubectl("create", "--filename=-", input=json.dumps(role))
        operator = Operator(api.kubeconfig_for("umbel-system", "umbel-operator"), folder)
        stack.callback(operator.kill)
        operator.start()
        hub = ApprovingHub(api, folder, stack.enter_context(running_servers(api, folder / "servers")))
        hub.silos = silos
        backend = {"process": {"python": sys.executable, "appPath": [str(CODE)]}}
        for silo in silos:
            stack.enter_context(hub.agent(silo, backend, policy={**POLICY, "approval": "Manual", "clients": [client]}))
        hub.await_silos()
        yield hub
