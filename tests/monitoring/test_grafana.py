"""The first screens, as Grafana's own transformations and reducers make them of a real Prometheus' answers.

Prometheus scrapes the operator's and the agent's real exporters. The jobs' statuses are written here, so that no
cluster is needed; `test_prometheus.py` has whole jobs. No Grafana server runs: `grafana.cjs` says what stands in.
"""

import contextlib
import json
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from needs import tool_is_missing
from process.harness import wait_for
from prometheus_client import CollectorRegistry, start_http_server

from umbel.server.telemetry.metrics import ServerMetrics
from umbel_monitoring import alerts, rule
from umbel_operator.agent.loop.metrics import AgentMetrics, OpenJob
from umbel_operator.api.conditions import timestamp
from umbel_operator.hub.job_metrics import JobFigures, curve_metrics, job_metrics
from umbel_operator.service.metrics import HubMetrics

from . import prometheus as prometheuses
from .conftest import ROOT
from .pages import FILES, JOB_FILE, SILO_FILE, open_panels, read, substituted
from .prometheus import PATIENCE, Prometheus

pytestmark = pytest.mark.system

PACKAGES = ROOT / ".venv/grafana"  # `make test-monitoring` installs them
Screen = dict[str, Any]  # what each panel shows, by its title


def job(condition: str, reason: str, *, analysis: bool = False, **status: Any) -> dict[str, Any]:
    """The API server gives every job the default of rounds.total, also an analysis."""
    conditions = [{"type": condition, "status": "True", "reason": reason}]
    if reason in ("Training", "WaitingForQueuedSilos"):
        conditions.append({"type": "ServerReady", "status": "True"})
    if condition == "Complete":
        status["completionTime"] = timestamp(time.time())
    spec = {"rounds": {"total": 50}, **({"analysis": {}} if analysis else {"app": {}})}
    return {"spec": spec, "status": {"conditions": conditions, "silos": {"ready": 0, "total": 4}, **status}}


def jobs() -> dict[str, dict[str, Any]]:
    """The curve has more than ten points, because the names of its rows are sorted as text."""
    curve = [{"round": n, "train": {"loss": 1 / n}, "evaluate": {} if n % 4 else {"loss": 2 / n}} for n in range(1, 13)]
    failures = ("Code", "Code", "Memory", None)
    rows = [{"name": f"silo-{n}", "state": "Connected", "failure": failure} for n, failure in enumerate(failures)]
    silos = {"ready": 4, "total": 4, "rows": rows}
    return {
        "unapproved": job("Progressing", "WaitingForApproval", silosNotReady={"ApprovalPending": 3}),
        "queued": job("Progressing", "WaitingForTurn", silosNotReady={"WaitingForTurn": 2}),
        "on-slurm": job("Progressing", "WaitingForQueuedSilos", silosNotReady={"Queued": 2}),
        "training": job("Progressing", "Training", round={"number": 12, "total": 50}, curve=curve, silos=silos),
        "asking": job("Progressing", "Training", analysis=True, round={"number": 4}),
        "analyzed": job("Complete", "ProgramFinished", analysis=True, round={"number": 15}),
    }


def exporters() -> dict[str, CollectorRegistry]:
    hub, agent, server, found = HubMetrics("1"), AgentMetrics("1"), ServerMetrics("default", "asking", []), jobs()
    pairs = zip(found.items(), curve_metrics(map(JobFigures, found.values())), strict=True)
    hub.show({("default", name): {**job_metrics(obj, [time.time() + 86400]), **curve} for (name, obj), curve in pairs})
    hub.echoed(time.time() + PATIENCE)
    hub.ca_expires(time.time() + 1e8)
    server.set("fl_job_status_phase", 1, phase="Training")  # with a total of 0, as the server of an analysis has it
    server.set("fl_job_round", 4)
    agent.show_open_jobs([OpenJob("ApprovalPending"), OpenJob("ApprovalPending"), OpenJob("Denied")])
    agent.epsilon.labels("visits", "Person").set(2)
    agent.epsilon_budget.labels("visits", "Person").set(8)
    return {"operator": hub.registry, "agent": agent.registry, "server": server.registry}


@pytest.fixture(scope="module")
def prometheus(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Prometheus]:
    """Its alerts fire at once."""
    if not (PACKAGES / "bin/node").exists():
        tool_is_missing("@grafana/data needs Node.js 20.19 or micromamba; then run `make test-monitoring`")
    values = {key: {**given, "for": "0s"} for key, given in rule.defaults(alerts.GROUPS).items()}
    with contextlib.ExitStack() as stack:
        folder = tmp_path_factory.mktemp("prometheus")
        running = stack.enter_context(prometheuses.running(folder, rule.rules(alerts.GROUPS, values, alerts.RUNBOOKS)))
        for name, registry in exporters().items():
            server, _ = start_http_server(0, "127.0.0.1", registry)
            stack.callback(server.server_close)
            stack.callback(server.shutdown)
            running.target(name, f"127.0.0.1:{server.server_port}")
        wait_for(lambda: running.firing("UmbelSiloFailing"), "the alerts to be evaluated", PATIENCE)
        yield running


@pytest.fixture(scope="module")
def screens(prometheus: Prometheus) -> dict[str, Screen]:
    """The first screen of each job, of the hub and of the silo."""

    def scraped() -> float | None:  # a scrape may time out on a busy machine
        return at if prometheus.instant("sum(up) == 3", at := time.time() - 1) else None

    at = wait_for(scraped, "a moment with all metrics", PATIENCE)
    pages = {name: (JOB_FILE, name) for name in jobs()} | {"hub": (FILES[-1], ".*"), "silo": (SILO_FILE, "")}
    panels = [(name, panel, selected) for name, (path, selected) in pages.items() for panel in open_panels(read(path))]
    asked = [
        {"panel": panel, "answers": [answer(prometheus, target, selected, at) for target in panel["targets"]]}
        for _, panel, selected in panels
    ]
    done = subprocess.run(
        [PACKAGES / "bin/node", Path(__file__).with_name("grafana.cjs")],
        input=json.dumps(asked),
        env={**os.environ, "NODE_PATH": str(PACKAGES / "node_modules")},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr
    found: dict[str, Screen] = {name: {} for name in pages}
    for (name, panel, _), shown in zip(panels, json.loads(done.stdout), strict=True):
        values = dict(shown) if panel["type"] == "stat" else None
        found[name][panel["title"]] = shown if values is None else values.get("", values)
    return found


def answer(prometheus: Prometheus, target: dict[str, Any], selected: str, at: float) -> Any:
    variables = {"namespace": "default", "job": selected, "agent": "agent", "__interval": "5s", "__rate_interval": "9s"}
    query = substituted(target["expr"], **variables)
    if target.get("instant"):
        return prometheus.ask("query", query=query, time=at)["result"]
    return prometheus.ask("query_range", query=query, start=at - 2, end=at, step=1)["result"]


def only(screen: Screen, expected: Screen) -> None:
    assert {title: screen[title] for title in expected} == expected


@pytest.mark.parametrize(
    ("name", "phase", "what", "silos"),
    [
        ("unapproved", "WaitingForApproval", "Approval from silos", {"ApprovalPending": "3"}),
        ("queued", "WaitingForTurn", "Earlier jobs to finish", {"WaitingForTurn": "2"}),
        ("on-slurm", "WaitingForQueuedSilos", "Queued silos", {"Queued": "2"}),
    ],
)
def test_a_waiting_job(screens: dict[str, Screen], name: str, phase: str, what: str, silos: dict[str, str]) -> None:
    only(screens[name], {"Job": phase, "Waiting for": what, "Silos not ready": silos, "Silos failing": {"total": "0"}})
    only(screens[name], {"Progress": "0%", "Time left": "Unknown", "Elapsed time": "n/a"})
    only(screens[name], dict.fromkeys(("Loss by round", "Metrics by round", "Latest values"), "None released"))


def test_a_job_that_trains(screens: dict[str, Screen]) -> None:
    shown = screens["training"]
    only(shown, {"Job": "Progressing", "Round": {"committed": "12", "total": "50"}, "Progress": "24%"})
    only(shown, {"Silos failing": {"Code": "2", "Memory": "1"}, "Metrics by round": "None released"})
    train, evaluate = [[n, 1 / n] for n in range(1, 13)], [[n, 2 / n] for n in (4, 8, 12)]
    assert shown["Loss by round"] == {"train": train, "evaluate": evaluate}


def test_an_analysis_has_no_total(screens: dict[str, Screen]) -> None:
    only(screens["asking"], {"Round": {"committed": "4"}, "Progress": "n/a", "Waiting for": "Silos to respond"})
    only(screens["analyzed"], {"Round": {"committed": "15"}, "Progress": "100%", "Time left": "Ended"})
    assert screens["analyzed"]["Loss by round"] == "None released"


def test_the_hub_counts_what_waits_and_what_fails(screens: dict[str, Screen]) -> None:
    shown = screens["hub"]
    only(shown, {"Jobs queued": "1", "Approvals pending": "3", "Silos failing": {"Code": "2", "Memory": "1"}})
    progress = {"unapproved": "0", "queued": "0", "on-slurm": "0", "training": "0.24", "analyzed": "1"}
    assert shown["Progress"] == {f"default/{name}": share for name, share in progress.items()}
    assert sorted(
        (row["Job"], row["Phase"], row["Round"], row.get("Total rounds"), row["Silos failing"]) for row in shown["Jobs"]
    ) == [
        ("analyzed", "Complete", 15, None, 0),
        ("asking", "Progressing", 4, None, 0),
        ("on-slurm", "WaitingForQueuedSilos", 0, 50, 0),
        ("queued", "WaitingForTurn", 0, 50, 0),
        ("training", "Progressing", 12, 50, 3),
        ("unapproved", "WaitingForApproval", 0, 50, 0),
    ]


def test_a_silo_sees_its_approvals_and_budgets(screens: dict[str, Screen]) -> None:
    only(screens["silo"], {"Waiting for your approval": "2", "Rejected jobs": {"Denied": "1"}})
    row = {"Dataset": "visits", "Unit": "Person", "ε spent": 2, "ε budget": 8, "Used": 0.25}
    assert screens["silo"]["Datasets with a budget"] == [row]


def test_a_job_that_waits_for_an_approval_its_turn_or_a_queue_fires_no_alert(prometheus: Prometheus) -> None:
    fired = prometheus.instant('max_over_time(ALERTS{fl_job=~"unapproved|queued|on-slurm|training"}[1h])')
    assert {(labels["fl_job"], labels["alertname"]) for labels, _ in fired} == {("training", "UmbelSiloFailing")}
