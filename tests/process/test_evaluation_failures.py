"""An evaluation job whose script fails in one silo, before or after its `report`."""

from pathlib import Path

import pytest
import yaml
from commands import umbel
from manifests import job_manifest

from umbel.cli.main import run

SCRIPT = """
import sys
from umbel import metrics, script

content = open(sys.argv[1]).read()
script.report(20, m=metrics.by_subgroup(metrics.mean, range(20), groups={"g": ["x", content[0]] * 10}))
assert content != "y, then fail"
"""


@pytest.fixture(autouse=True)
def job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("validate.py").write_text(SCRIPT)
    for name in ("a", "b", "c", "sample"):
        Path(name).write_text("y")
    spec = {
        "app": {"script": "validate.py", "args": ["{data}"], "sample": "sample"},
        "rounds": {"total": 0},
        "preflight": False,
        "privacy": {"secureAggregation": "Everyone"},
        "metrics": [{"name": "m"}],
        "results": {"subgroups": {"g": ["x", "y"]}},
        "silos": [{"name": name, "dataset": name, "role": "Evaluate"} for name in "abc"],
    }
    Path("job.yaml").write_text(yaml.safe_dump(job_manifest("study", spec)))


RUN = ("run", "job.yaml", "--data=a=a", "--data=b=b", "--data=c=c", "--out", "run")


def test_an_error_after_the_report_is_a_warning(capsys):
    Path("a").write_text("y, then fail")
    assert run(list(RUN)) == 0
    printed = "".join(capsys.readouterr())
    assert "Complete: evaluated 60 examples in 3 silos" in printed
    assert "the job's code failed in a " in printed
    assert "1 of 3 scripts had failed" in printed
    assert "round" not in printed


def test_a_failed_evaluation_can_be_resumed_with_corrected_data(capsys):
    Path("a").write_text("z")
    assert "Failed: NothingEvaluated" in umbel(*RUN, fails=True)
    assert "The evaluation used" not in Path("run/report.html").read_text("utf-8")
    Path("a").write_text("y")
    assert run(["run", "--resume", "run"]) == 0
    printed = "".join(capsys.readouterr())
    assert "Complete: evaluated 60 examples in 3 silos" in printed
    assert "failed" not in printed + Path("run/report.html").read_text("utf-8")
