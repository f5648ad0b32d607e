"""Jobs without faults, in which one of three silos has a real agent and an administrator who approves each job.

`brief` has differential privacy, and its server is never scraped, as if the job were shorter than a scrape interval.
`classifier` is scraped while it runs. `proposed` is never approved.
"""

import json
import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from api.operator_process import UMBEL
from commands import umbel
from manifests import job_manifest
from process.harness import APP, wait_for
from umbel_cluster.ports import free_port

from . import hub_without_kubelet as hubs
from .prometheus import PATIENCE, Prometheus

PLAYED, CLINIC = ["silo-1", "silo-2"], "clinic"
IMAGE = "registry.local/learning@sha256:" + "0" * 64
ROUNDS, HELD, BRIEF_ROUNDS = 40, 29, 2
EPSILON, BUDGET = 4, 10  # of the job `brief`, and of the clinic's dataset `visits`


@dataclass
class Moments:
    """Unix times. ``waiting``: the clinic has approved nothing yet. ``running``: `classifier` is in round `HELD`, and
    `brief` is complete. ``ended``: `classifier` is complete, its server is gone, and `proposed` was denied.
    ``histories``: each complete job's history.jsonl. ``agent_text``: the agent's /metrics.
    ``ledger``: what `umbel agent ledger` prints at the end."""

    start: float
    waiting: float
    running: float
    ended: float
    histories: dict[str, list[dict[str, Any]]]
    agent_text: bytes
    ledger: str


class Clinic:
    """A silo with a real agent, which runs its clients as processes."""

    def __init__(self, hub: hubs.Hub, folder: Path, control: Path) -> None:
        folder.mkdir(parents=True)
        self.address = f"127.0.0.1:{free_port()}"
        self._hub = hub
        self._where = ["--site", str(folder / "site.yaml"), "--state-dir", str(folder / "state"), "--backend=process"]
        site = {
            "silo": CLINIC,
            "policy": {"images": ["registry.local/*"], **{key: ["*"] for key in ("clients", "namespaces", "jobs")}},
            "datasets": {"scans": {}, "visits": {"budget": {"unit": "Member", "epsilon": BUDGET, "delta": 1e-5}}},
            "process": {
                "python": os.path.abspath(sys.executable),
                "appPath": [str(APP), str(hubs.OWN_APP)],
                "environment": {"OMP_NUM_THREADS": "1", "UMBEL_TEST_CONTROL": str(control)},
            },
        }
        (folder / "site.yaml").write_text(json.dumps(site))
        kubeconfig = folder / "hub.kubeconfig"
        kubeconfig.touch(0o600)
        kubeconfig.write_text(umbel("silo", "add", CLINIC, "--kubeconfig", hub.kubeconfig))
        umbel("agent", "ledger", "--open", "visits", "--spent", "0", *self._where)
        arguments = ["agent", "run", "--hub", kubeconfig, "--http", self.address, *self._where]
        self.agent = hub.processes.start(arguments, program=(UMBEL,), output=folder / "agent.log")

    def ledger(self) -> str:
        return umbel("agent", "ledger", *self._where)

    def answer(self, verb: str, job: str) -> None:
        (client,) = (found for found in self._hub.listed("federatedclients", job) if found["spec"]["silo"] == CLINIC)
        umbel("agent", verb, client["metadata"]["name"], *self._where)


def _job(name: str, dataset: str, total: int, seconds: float, **spec: Any) -> dict[str, Any]:
    sections = {
        "app": {"client": "learning:app", "image": IMAGE, "config": {"seconds": seconds}},
        "rounds": {"total": total, "quorum": 3, "timeoutSeconds": 600},
        "metrics": [{"name": "accuracy", "min": 0, "max": 1}],
        "silos": [{"name": silo, "dataset": dataset} for silo in (*PLAYED, CLINIC)],
        "approvalWaitSeconds": 0,  # the test runs the server itself, before the clinic has answered
    }
    return job_manifest(name, sections | spec, namespace="default")


def play(hub: hubs.Hub, prometheus: Prometheus, folder: Path, seconds: float = 0.0) -> Moments:
    """``seconds``: how long a round of `classifier` trains. The operator must run and be scraped."""
    start = time.time()
    privacy = {"differentialPrivacy": {"unit": "Member", "epsilon": EPSILON, "delta": 1e-5, "clip": 0.1}}
    brief = hubs.Job(hub, _job("brief", "visits", BRIEF_ROUNDS, 0, privacy=privacy), folder / "brief")
    long = hubs.Job(hub, _job("classifier", "scans", ROUNDS, seconds), folder / "classifier")
    long.control.order(f"fit.{HELD}", "hold")
    clinic = Clinic(hub, folder / CLINIC, long.control.folder)
    prometheus.target("agent", clinic.address)
    for job in (brief, long):
        job.start_server()
        job.start_clients(PLAYED)
    prometheus.target("classifier", long.metrics)
    prometheus.until("fl_agent_approvals_pending", 2)
    prometheus.until('fl_federatedjob_silos_not_ready{fl_job="classifier", reason="ApprovalPending"}', 1)
    prometheus.until('fl_federatedjob_silos{fl_job="classifier", state="ready"}', len(PLAYED))
    prometheus.until('fl_federatedjob_waiting{fl_job="classifier", reason="WaitingForSilos"}', 1)
    waiting = _moment(prometheus, "operator|agent|classifier")

    for job in (brief, long):
        clinic.answer("approve", job.name)
    hub.apply(_job("proposed", "scans", ROUNDS, 0))
    _until_running(prometheus)
    running, agent_text = _moment(prometheus, "operator|agent|classifier"), hubs.text(clinic.address)

    long.control.end(f"fit.{HELD}")
    clinic.answer("deny", "proposed")
    prometheus.until('fl_federatedjob_status_phase{fl_job="classifier", phase="Complete"}', 1)
    prometheus.forget("classifier")
    prometheus.until('absent(fl_job_round{fl_job="classifier"})', 1)
    prometheus.until('fl_agent_jobs_refused{reason="Denied"}', 1)
    prometheus.until('fl_agent_clients{state="Finished"}', 2)
    ended = _moment(prometheus, "operator|agent")

    hub.kubectl("delete", "federatedjob", "proposed", "--wait=false")
    prometheus.forget("agent")
    clinic.agent.terminate()
    clinic.agent.wait()
    histories = {job.name: job.history() for job in (brief, long)}
    return Moments(start, waiting, running, ended, histories, agent_text, clinic.ledger())


def _moment(prometheus: Prometheus, targets: str) -> float:
    """Returns a time at which the last scrape of each of these targets had succeeded. On a busy machine a scrape may
    time out, and then the target's series are absent until the next one."""
    up, count = f'up{{job=~"{targets}"}}', len(targets.split("|"))

    def whole() -> float | None:
        at = time.time()
        prometheus.until(f"sum(timestamp({up}) > bool {at})", count)
        return at if prometheus.instant(f"sum({up}) == {count}", at) else None

    return wait_for(whole, "a moment without a failed scrape", PATIENCE)


def _until_running(prometheus: Prometheus) -> None:
    prometheus.until('fl_federatedjob_status_phase{fl_job="brief", phase="Complete"}', 1)
    prometheus.until('fl_federatedjob_round{fl_job="classifier"}', HELD - 1)
    prometheus.until('fl_federatedjob_silos{fl_job="classifier", state="ready"}', len(PLAYED) + 1)
    prometheus.until('fl_job_round{fl_job="classifier"}', HELD - 1)
    prometheus.until('fl_job_status_phase{fl_job="classifier", phase="Training"}', 1)
    prometheus.until('fl_agent_clients{state="Finished"}', 1)
    prometheus.until("fl_agent_approvals_pending", 1)
    prometheus.until("fl_agent_privacy_epsilon > bool 0", 1)
