"""A whole run with results by silo and a test silo, under secure aggregation and across a start of a new server."""

import json
import shutil
from pathlib import Path

import commands
import pytest
import site_clients

from umbel.client.reporting import own_metrics
from umbel.status import silos as silo_rows

pytestmark = pytest.mark.process


def test_results_by_silo_reach_the_history_and_the_report_but_no_log(tmp_path: Path) -> None:
    shutil.copy(site_clients.__file__, tmp_path / "client.py")
    silos = [{"name": name, "dataset": "d"} for name in ("north", "south", "west")]
    spec = {
        "app": {"client": "client:app"},
        "preflight": True,
        "privacy": {"secureAggregation": "Everyone"},
        "results": {"bySilo": True},
        "metrics": [{"name": "auc"}],
        "silos": [*silos, {"name": "east", "dataset": "d", "role": "Evaluate"}],
        "rounds": {"total": 1},
    }
    manifest = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}, "spec": spec}
    (tmp_path / "job.yaml").write_text(json.dumps(manifest))
    run = tmp_path / "run"
    commands.umbel("run", tmp_path / "job.yaml", "--out", run)
    commands.umbel("run", "--resume", run, "--rounds", "2")

    state = next(run.rglob("history.jsonl")).parent
    history = [json.loads(line) for line in (state / "history.jsonl").read_text().splitlines()]
    assert [{silo: found["metrics"]["loss"] for silo, found in it["bySilo"].items()} for it in history] == [
        {"north": 1, "south": 1, "west": 9, "east": 2},
        {"north": 2.5, "south": 0.5, "west": 7.5, "east": 3.5},
    ]
    assert [(row.name, row.rounds, row.failure) for row in silo_rows.read_file(state / silo_rows.FILE)] == [
        (name, "All", "") for name in ("north", "south", "west", "east")
    ]
    assert "<td>east</td><td>test</td><td>60</td>" in (run / "report.html").read_text()
    assert "bySilo" not in next(run.rglob("server.log")).read_text()
    own = own_metrics.parse((run / "silos/west/state" / own_metrics.FILE).read_bytes())
    assert [(it.metrics["loss"], it.pooled["loss"]) for it in own] == [(9, round(11 / 3, 2)), (7.5, 3.5)]


def test_a_model_that_one_new_site_has_tested_counts_as_evaluated(tmp_path: Path) -> None:
    shutil.copy(site_clients.__file__, tmp_path / "client.py")
    spec = {
        "app": {"client": "client:app"},
        "results": {"bySilo": True},
        "silos": [{"name": "east", "dataset": "d", "role": "Evaluate"}],
        "rounds": {"total": 0},
    }
    manifest = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}, "spec": spec}
    (tmp_path / "job.yaml").write_text(json.dumps(manifest))
    said = commands.umbel("run", tmp_path / "job.yaml", "--out", tmp_path / "run")
    assert "Complete: evaluated 60 examples in 1 silo" in said
