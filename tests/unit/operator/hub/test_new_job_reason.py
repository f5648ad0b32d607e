"""A new reason for a job takes one row. Its metrics, dashboards, advice and entries in the manual follow from it."""

import json
import subprocess
import sys
from pathlib import Path

from umbel_operator.cli.results import job_screen
from umbel_operator.hub.job_metrics import job_metrics

from .world import started

ROOT = Path(__file__).parents[4]
# The labels are made at import, so the rows are added in a process of their own.
WITH_NEW_ROWS = """
import json, runpy, sys
from umbel.status import job_reasons
job_reasons.define_state("WaitingForTide", "The tide is out.", "wait for the moon", waits_for="High tide")
job_reasons.define_end("Sunk", "The ship has sunk.", "build another ship")

sys.path.append("monitoring")
from umbel_monitoring.job_summary import WAITS
from umbel_operator.cli.results.job_screen import choose_advice
from umbel_operator.hub.job_metrics import job_metrics
from umbel_operator.service.metrics import HubMetrics

jobs = json.load(sys.stdin)
metrics = HubMetrics("1")
metrics.show({("default", name): job_metrics(job, ()) for name, job in jobs.items()})
manual = runpy.run_path("hack/reasondoc.py")
advice = list(map(choose_advice, jobs.values()))
print(json.dumps([metrics.text().decode(), advice, manual["render"](), manual["render_metrics"](), WAITS]))
"""


def job_with(type_: str, reason: str) -> dict[str, object]:
    condition = {"type": type_, "status": "True", "reason": reason, "message": "as it is"}
    return {**started().obj, "status": {"formatVersion": 1, "conditions": [condition]}}


def test_everything_follows_from_the_row() -> None:
    jobs = json.dumps({"a": job_with("Progressing", "WaitingForTide"), "b": job_with("Failed", "Sunk")})
    printed = subprocess.check_output([sys.executable, "-c", WITH_NEW_ROWS], input=jobs, text=True, cwd=ROOT)
    metrics, advice, conditions_page, metrics_page, dashboard = json.loads(printed)

    assert 'fl_federatedjob_waiting{fl_job="a",fl_namespace="default",reason="WaitingForTide"} 1.0' in metrics
    assert 'fl_federatedjob_failed{fl_job="b",fl_namespace="default",reason="Sunk"} 1.0' in metrics
    assert advice == ["wait for the moon", "build another ship"]
    assert "| `WaitingForTide` | The tide is out. |" in conditions_page
    assert "| `Sunk` | The ship has sunk. |" in conditions_page
    assert "WaitingForTide" in metrics_page
    assert "Sunk" in metrics_page
    assert ["fl_federatedjob_waiting", 'reason="WaitingForTide"', "High tide"] in dashboard


def test_a_reason_without_a_row_is_shown_as_it_is() -> None:
    assert "WaitingForTide" in job_screen.headline(job_with("Progressing", "WaitingForTide"))
    assert "Sunk" in job_screen.headline(job_with("Failed", "Sunk"))


def test_a_job_waits_while_its_image_is_too_old() -> None:
    job = job_with("Progressing", "VersionMismatch")
    job["status"] = {"conditions": [{"type": "Progressing", "status": "False", "reason": "VersionMismatch"}]}
    assert job_metrics(job, ())["fl_federatedjob_waiting", ("VersionMismatch",)] == 1
