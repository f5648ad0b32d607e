"""`umbel run … &` in a shell with job control, on a pseudo-terminal."""

import os
import pty
import shlex
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from .harness import wait_for

pytestmark = pytest.mark.process

JOB = """
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: background}
spec:
  app: {script: train.py}
  preflight: false
  privacy: {minCohort: 1, allowSmallCohort: true}
  silos: [{name: a, dataset: a}]
"""
SCRIPT = """
import pathlib, time
import numpy as np
from umbel import script

folder = pathlib.Path(__file__).parent
model = {"w": np.zeros(1)}
for epoch in script.rounds(range(1), model, examples=100):
    (folder / "training").touch()
    while not (folder / "go").exists():
        time.sleep(0.05)
    model["w"] += 1
np.save("own.npy", model["w"])
"""


@pytest.mark.parametrize(
    ("command", "closes"),
    [("{} > log 2>&1 &", False), ("nohup {} > log 2>&1 &", True), ("{} & disown;", True)],
    ids=["in the background", "under nohup", "writing to a closed terminal"],
)
def test_a_run_in_the_background_ends(tmp_path: Path, command: str, closes: bool) -> None:
    (tmp_path / "job.yaml").write_text(JOB)
    (tmp_path / "train.py").write_text(SCRIPT)
    umbel = shlex.join([sys.executable, "-m", "umbel", "run", "job.yaml", "--out", "run"])
    ours, terminal = pty.openpty()
    words = ["setsid", "--ctty", "bash", "-mc", f"{command.format(umbel)} echo $! > pid; read"]
    with subprocess.Popen(words, stdin=terminal, stdout=terminal, stderr=terminal, cwd=tmp_path) as shell:
        os.close(terminal)
        run = None
        try:
            wait_for((tmp_path / "pid").exists, "the shell to start the run")
            run = psutil.Process(int(wait_for((tmp_path / "pid").read_text, "its pid")))
            wait_for((tmp_path / "training").exists, "the first round")
            if closes:
                os.close(ours)
                shell.wait()
            (tmp_path / "go").touch()
            wait_for(lambda: not _is_working(run), "the run to end, or to be stopped")
            assert (tmp_path / "run/model.safetensors").exists()
            assert (tmp_path / "run/report.html").exists()
        finally:
            shell.kill()
            if run is not None and run.is_running():
                run.kill()
            if not closes:
                os.close(ours)
    if "log" in command:
        assert "files   run/silos/a/state/umbel-work" in (tmp_path / "log").read_text()
        assert (tmp_path / "run/silos/a/state/umbel-work/own.npy").exists()


def _is_working(process: psutil.Process) -> bool:
    try:
        return process.status() not in (psutil.STATUS_STOPPED, psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return False
