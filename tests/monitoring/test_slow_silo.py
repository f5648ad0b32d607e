"""A silo that is too slow in every round, under a real operator, agent and Prometheus: who is told what."""

import json
from pathlib import Path

import pytest
from commands import umbel
from manifests import job_manifest
from process.harness import processes, wait_for

from umbel_monitoring import alerts, rule

from . import hub_without_kubelet as hubs
from . import prometheus as prometheuses
from .healthy import CLINIC, IMAGE, Clinic
from .prometheus import PATIENCE

pytestmark = pytest.mark.api

QUICK = ["silo-1", "silo-2", "silo-3"]
SECTIONS = {
    "app": {"client": "controlled:app", "image": IMAGE, "config": {"size": 256}},
    "rounds": {"total": 1000, "quorum": 3, "timeoutSeconds": 8, "maxConsecutiveAbandoned": 1000},
    "evaluation": {"everyRounds": 0},
    "silos": [{"name": silo, "dataset": "scans"} for silo in (*QUICK, CLINIC)],
    "approvalWaitSeconds": 0,
    "preflight": False,
}


def test_the_hub_counts_a_slow_silo_and_only_that_silo_learns_its_seconds(tmp_path: Path) -> None:
    groups = (*alerts.GROUPS, *alerts.SILO_GROUPS)
    rules = rule.rules(groups, rule.defaults(groups), alerts.RUNBOOKS)
    with (
        prometheuses.running(tmp_path / "prometheus", rules) as prometheus,
        processes() as started,
        hubs.running(tmp_path / "hub", started, QUICK) as hub,
    ):
        hub.start_operator()
        hub.agents(*QUICK)
        job = hubs.Job(hub, job_manifest("slow", SECTIONS, namespace="default"), tmp_path / "job")
        job.control.order(f"fit.{CLINIC}", "hold")
        clinic = Clinic(hub, tmp_path / CLINIC, job.control.folder)
        job.start_server()
        job.start_clients(QUICK)
        for name, address in {"operator": hub.plain, "server": job.metrics, "agent": clinic.address}.items():
            prometheus.target(name, address)
        prometheus.until("fl_agent_approvals_pending", 1)
        clinic.answer("approve", job.name)

        wait_for(lambda: prometheus.firing("UmbelSilosMissing", phase="train"), "the hub's alert", PATIENCE)
        wait_for(lambda: prometheus.firing("UmbelClientLate", task="training"), "the silo's alert", PATIENCE)
        screen = umbel("status", job.name, "--kubeconfig", hub.kubeconfig)
        assert "raise spec.rounds.timeoutSeconds" in screen
        assert not prometheus.instant('last_over_time(ALERTS{alertname="UmbelCheckpointOld"}[1h])')
        assert CLINIC.encode() not in hubs.text(job.metrics) + hubs.text(hub.plain)
        assert "deadline" not in json.dumps([client.get("status") for client in hub.listed("federatedclients", "slow")])

        job.control.end(f"fit.{CLINIC}")
        for name in ("UmbelSilosMissing", "UmbelClientLate"):
            wait_for(lambda name=name: not prometheus.firing(name), f"the end of {name}", PATIENCE)
