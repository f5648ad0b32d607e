"""A hub as a backend. Its jobs are applied and followed with the rights of the chart's role for authors."""

import contextlib
import json
import re
from abc import abstractmethod
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import yaml
from commands import umbel
from umbel_cluster import plane
from umbel_cluster.api import Api
from umbel_cluster.cluster import Cluster
from umbel_cluster.rest import UMBEL

from .backend import Backend, Ending
from .table import Object


def person(cluster: Api | Cluster, role: str, namespace: str, file: Path) -> Path:
    """Writes the kubeconfig of somebody who has only this role, like ``--clusterrole=NAME``, in one namespace."""
    where = f"--namespace={namespace}"
    cluster.kubectl("create", "rolebinding", file.name, role, f"--serviceaccount={namespace}:{file.name}", where)
    config = yaml.safe_load(Path(cluster.kubeconfig).read_text())
    cluster.kubectl("create", "serviceaccount", file.name, where)
    token = cluster.kubectl("create", "token", file.name, where, "--duration=24h").strip()
    config["users"][0]["user"] = {"token": token}
    config["contexts"][0]["context"]["namespace"] = namespace
    file.write_text(yaml.safe_dump(config))
    return file


class Hub(Backend):
    def __init__(self, cluster: Api | Cluster, folder: Path) -> None:
        self.folder = folder
        self.name = ""  # of the current job
        self._approve: Callable[[], None] | None = None  # set while a silo's administrator approves each job
        self._cluster = cluster
        self._author = person(cluster, "--clusterrole=umbel-job-author", "default", folder / "author")

    @abstractmethod
    def result(self) -> Any:
        """Returns what `result_in` finds in the file of a job that is Complete."""

    @abstractmethod
    def ask_agent(self, silo: str, *words: str) -> str:
        """Runs `umbel agent` with these words, as the silo's administrator."""

    @abstractmethod
    def time_totals(self, silo: str) -> str:
        """Returns what `umbel agent metrics` prints on standard error for the current job."""

    @abstractmethod
    def stop_agent(self, silo: str) -> None: ...

    @abstractmethod
    def start_agent(self, silo: str) -> None: ...

    @abstractmethod
    def uninstall_agent(self, silo: str) -> None:
        """The silo stays a member."""

    @abstractmethod
    def damage_record(self, silo: str) -> None:
        """Adds a line to the silo's audit record that is no entry."""

    @abstractmethod
    def set_policy(self, silo: str, key: str, value: object) -> None:
        """Restarts the agent with this setting of its `policy`. None removes the setting."""

    @abstractmethod
    def runs_client(self, silo: str) -> bool: ...

    @contextlib.contextmanager
    def approving_by_hand(self, silo: str) -> Iterator[None]:
        self.set_policy(silo, "approval", "Manual")
        self._approve = lambda: self.approve_at(silo)
        try:
            yield
        finally:
            self._approve = None
            self.set_policy(silo, "approval", "Auto")

    @contextlib.contextmanager
    def approving_in_site_file(self, silo: str) -> Iterator[None]:
        with self.approving_by_hand(silo):
            self._approve = lambda: self._list_request(silo)
            try:
                yield
                assert "approved by the site file" in self.ask_agent(silo, "audit", f"--job={self.name}")
            finally:
                self.set_policy(silo, "approvedRequests", [])

    def _list_request(self, silo: str) -> None:
        self._await_request(silo)
        assert self.decision_of(silo) == "ApprovalPending"
        (line,) = re.findall(r"- \{job: .*", self.ask_agent(silo, "show", self.name))
        self.set_policy(silo, "approvedRequests", yaml.safe_load(line))

    def approve_at(self, silo: str) -> None:
        self._await_request(silo)
        self.ask_agent(silo, "approve", self.name)

    def _await_request(self, silo: str) -> None:
        self.until(lambda: self.decision_of(silo), "the agent's first look")
        self.until(lambda: f" {self.name} " in self.ask_agent(silo, "pending", "--all"), "the request")

    def decision_of(self, silo: str) -> str:
        """Returns the reason of the condition Accepted that the silo reports for the current job."""
        conditions = self.client_of(silo).get("status", {}).get("conditions", ())
        return next((one["reason"] for one in conditions if one["type"] == "Accepted"), "")

    def client_of(self, silo: str) -> Object:
        """Returns the silo's FederatedClient for the current job, or {}."""
        clients = self._cluster.client.listed(f"{UMBEL}/federatedclients", f"umbel.dev/job={self.name}")
        return next((client for client in clients if client["spec"]["silo"] == silo), {})

    def warning_events(self) -> str:
        return self._cluster.kubectl("get", "events", f"--field-selector=involvedObject.name={self.name},type=Warning")

    def apply(self, manifest: Object) -> None:
        self.name = manifest["metadata"]["name"]
        plane.kubectl(self._author, "create", "--filename=-", input=json.dumps(manifest))
        if self._approve is not None:
            self._approve()

    def as_author(self, *words: str | Path) -> str:
        return umbel(*words, "--kubeconfig", self._author)

    def job(self) -> Object:
        return self._cluster.client.find(f"{UMBEL}/namespaces/default/federatedjobs/{self.name}") or {}

    def true_condition(self, *types: str) -> Object | None:
        conditions = self.job().get("status", {}).get("conditions", ())
        return next((one for one in conditions if one["type"] in types and one["status"] == "True"), None)

    def ending(self) -> Ending:
        end = self.until(lambda: self.true_condition("Complete", "Failed"), "the job's end")
        lines = self.as_author("status", self.name).splitlines()
        warnings = [line.removeprefix("warning").strip() for line in lines if line.startswith("warning")]
        risks = self.true_condition("SettingsAtRisk") or {"message": ""}  # about outages, which one machine lacks
        warnings = [warning for warning in warnings if warning not in risks["message"]]
        if end["type"] == "Failed":
            return Ending("Failed", end["reason"], warnings, None)
        rounds = self.job()["status"]["round"]
        assert rounds["number"] == rounds.get("total", rounds["number"]), "a Complete job is at 100 %"
        initial = {metric["name"]: metric["value"] for metric in self.job()["status"].get("initialMetrics", ())}
        return Ending("Complete", end["reason"], warnings, self.result(), initial.get("loss"))

    def delete_jobs(self) -> None:
        plane.kubectl(self._author, "delete", "federatedjobs", "--all", "--wait=false")

    def story(self) -> str:
        status = self.job().get("status", {})
        return yaml.safe_dump(
            {name: status.get(name) for name in ("conditions", "silos", "round")}, default_flow_style=None, width=500
        )
