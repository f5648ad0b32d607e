"""`umbel run --resume` continues a run that has ended."""

import subprocess
import sys
from pathlib import Path

import pytest
from commands import umbel as command
from safetensors.numpy import load_file

import umbel
from umbel.report import records
from umbel.runner import final_rows
from umbel.runner.directory import RunDirectory

from .harness import PATIENCE

pytestmark = pytest.mark.process

CLIENT = """
import numpy as np
import umbel

class Counting(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1), "calls": np.zeros(1)}
    def num_examples(self, ctx):
        return 20
    def fit(self, parameters, ctx):
        calls = parameters["calls"] + 1
        return umbel.Update({"w": parameters["w"] + calls, "calls": calls})
    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(20, {"loss": 1.0})

app = Counting()
"""


def test_momentum_and_private_parameters_go_on(tmp_path: Path) -> None:
    def run(*words: str, code: int = 0) -> str:
        command = [sys.executable, "-m", "umbel", "run", *words]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE, check=False)
        assert done.returncode == code, done.stderr
        return done.stdout + done.stderr

    job = umbel.Job(
        "client:app",
        rounds=2,
        silos=1,
        strategy={"name": "FedAvgM", "parameters": {"momentum": 0.5}},
        model={"localParameters": ["calls"]},
        privacy={"minCohort": 1, "allowSmallCohort": True},
    )
    (tmp_path / "client.py").write_text(CLIENT)
    (tmp_path / "job.yaml").write_text(job.yaml())
    run("job.yaml", "--out", "run")
    assert "set the new total to 3 or more" in run("--resume", "run", "--rounds", "2", code=2)
    directory = RunDirectory.open(tmp_path / "run")
    assert directory.facts.outcome == "Complete"

    assert "Complete: 4 rounds" in run("--resume", "run", "--rounds", "4")
    steps = [1, 2 + 1 / 2, 3 + 2.5 / 2, 4 + 4.25 / 2]
    assert load_file(directory.model)["w"] == pytest.approx(sum(steps))
    assert load_file(directory.silo_state("silo-1") / "model.safetensors")["calls"] == 4
    assert [record.round for record in records.read(directory.history)] == [1, 2, 3, 4]
    assert "4 of 4" in directory.report.read_text()
    assert [row.rounds for row in final_rows.read(directory)] == ["All"], "over two processes of the server"


@pytest.mark.parametrize("preflight", [False, True])
def test_a_failed_run_goes_on_once_the_cause_is_gone(tmp_path: Path, preflight: bool) -> None:
    alone = {"minCohort": 1, "allowSmallCohort": True}
    job = umbel.Job("client:app", rounds=2, silos=1, privacy=alone, preflight=preflight)
    (tmp_path / "job.yaml").write_text(job.yaml())
    (tmp_path / "client.py").write_text(CLIENT.replace("+ 1", "+ 1 / 0"))
    said = command("run", tmp_path, "--out", tmp_path / "run", fails=True)
    assert ("PreflightFailed" if preflight else "TooManyAbandoned") in said
    assert "administrator" not in said
    (tmp_path / "client.py").write_text(CLIENT)
    assert "Complete: 2 rounds" in command("run", "--resume", tmp_path / "run")
    assert load_file(tmp_path / "run/model.safetensors")["w"] == 1 + 2


def test_a_run_with_corrected_code_no_longer_reports_its_failure(tmp_path: Path) -> None:
    alone = {"minCohort": 1, "allowSmallCohort": True}
    job = umbel.Job("client:app", rounds=1, silos=1, privacy=alone, preflight=False)
    (tmp_path / "job.yaml").write_text(job.yaml())
    fails_once = "next(TRIES) or 1 / 0\n        calls = "
    (tmp_path / "client.py").write_text("TRIES = iter(range(9))" + CLIENT.replace("calls = ", fails_once))
    command("run", tmp_path, "--out", tmp_path / "run")
    directory = RunDirectory.open(tmp_path / "run")
    assert [row.failure for row in final_rows.read(directory)] == ["Code"]
    (tmp_path / "client.py").write_text(CLIENT)
    command("run", "--resume", tmp_path / "run", "--rounds", "2")
    assert [row.failure for row in final_rows.read(directory)] == [""]


def test_a_run_that_has_reached_its_deadline_resumes_once_that_is_raised(tmp_path: Path) -> None:
    def run(*words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "umbel", "run", *words]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE, check=False)

    # The training waits for a file, so the first run cannot end before its deadline.
    waits = "while not os.path.exists(ctx.config['go']) and not ctx.should_stop: time.sleep(0.01)\n        calls = "
    (tmp_path / "client.py").write_text("import os, time" + CLIENT.replace("calls = ", waits))
    privacy = {"minCohort": 1, "allowSmallCohort": True}
    config = {"go": str(tmp_path / "go")}
    job = umbel.Job(
        "client:app", rounds=2, silos=1, config=config, privacy=privacy, activeDeadlineSeconds=1, preflight=False
    )
    (tmp_path / "job.yaml").write_text(job.yaml())
    assert "Failed: DeadlineExceeded" in run("job.yaml", "--out", "run").stderr
    (tmp_path / "go").touch()
    errors = run("--resume", "run").stderr
    assert "Failed: DeadlineExceeded" in errors
    assert "reads its own copy of the manifest, run/job.yaml" in errors
    manifest = tmp_path / "run/job.yaml"
    manifest.write_text(manifest.read_text().replace("activeDeadlineSeconds: 1\n", "activeDeadlineSeconds: 600\n"))
    assert "Complete: 2 rounds" in run("--resume", "run").stdout
    assert load_file(tmp_path / "run/model.safetensors")["w"] == [1 + 2]
