"""`umbel submit` with only an author's role. The API server, the operator, the agents and the servers are real.

There is no node, so the commands that read a model volume run in its folder instead of a pod.
`tests/cluster/test_demo.py` has the builds and the pods.
"""

import signal
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
import yaml
from commands import umbel
from export.exported import evaluate_without_umbel
from safetensors.numpy import load_file

from umbel import Job
from umbel_operator.kube import volume_reader

from . import datasets
from .approving import ApprovingHub, approving_hub
from .backend import CODE
from .server_pods import read_volume_folder
from .table import IMAGE, SILOS

pytestmark = [pytest.mark.api, pytest.mark.process]


@pytest.fixture
def hub(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ApprovingHub]:
    monkeypatch.setattr(volume_reader, "output", partial(read_volume_folder, tmp_path / "servers"))
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "author"))
    monkeypatch.chdir(tmp_path)
    with approving_hub(tmp_path, SILOS, "line_client:app") as running:
        datasets.write(running.data, SILOS)
        yield running


def write_study(folder: Path) -> None:
    """The job has more rounds than its status keeps."""
    folder.mkdir()
    for name in ("line_client.py", "problem.py"):
        (folder / name).write_bytes((CODE / name).read_bytes())
    manifest = yaml.safe_load(Job("line_client:app", name="study", image=IMAGE, silos=SILOS, rounds=25).yaml())
    manifest["spec"] |= {"evaluation": {"initial": True}, "model": {"keep": {"metric": "loss"}}}
    (folder / "job.yaml").write_text(yaml.safe_dump(manifest))


def submit_until_it_waits() -> tuple[str, str]:
    """Presses Ctrl-C when the command names the silos to ask. Returns that line, and the last one."""
    command = [sys.executable, "-m", "umbel", "submit", "study", "--out", "on-hub"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr is not None
        try:
            asked = next(line for line in process.stderr if "agent approve" in line and all(s in line for s in SILOS))
        finally:
            process.send_signal(signal.SIGINT)
        last = process.stderr.read().splitlines()[-1]
    assert process.returncode == 130
    return asked, last


def test_a_job_on_a_hub_prints_and_leaves_what_a_local_run_does(hub: ApprovingHub, tmp_path: Path) -> None:
    write_study(tmp_path / "study")
    asked, last = submit_until_it_waits()
    assert "`umbel agent diff study`, and to run `umbel agent approve study`" in asked
    assert last == "Stopped waiting; the job keeps running. Continue with: umbel submit --resume on-hub"
    assert "has not ended" in umbel("submit", "study", fails=True)
    assert "umbel submit --resume on-hub" in umbel("run", "--resume", "on-hub", fails=True)

    hub.approve("study")
    hub.until(lambda: hub.true_condition("Complete"), "the job's end")
    assert "has not fetched" in umbel("submit", "study", fails=True)
    printed = umbel("submit", "--resume", "on-hub")
    local = umbel("run", "study", "--out", "local", *(f"--data={silo}={hub.data / silo}" for silo in SILOS))
    of_every_run = [line for line in local.splitlines() if not line.startswith(("data", "output", " "))]
    assert printed.replace("on-hub", "local").splitlines() == of_every_run
    line = load_file("local/model.safetensors")["line"].tolist()
    assert load_file("on-hub/model.safetensors")["line"].tolist() == line

    umbel("export", "on-hub", "--out", "served")
    assert evaluate_without_umbel(tmp_path / "served", "parameters['line'].tolist()") == line
    (tmp_path / "on-hub/report.html").unlink()
    umbel("report", "on-hub")
    assert "Complete" in (tmp_path / "on-hub/report.html").read_text()

    # Its results are fetched, so the next one takes its place. That one is deleted before its results are fetched.
    first = hub.job()["metadata"]["uid"]
    (tmp_path / "on-hub").rename("first")
    submit_until_it_waits()
    assert hub.job()["metadata"]["uid"] != first
    hub.approve("study")
    hub.until(lambda: hub.true_condition("Complete"), "the job's end")
    hub.api.kubectl("delete", "federatedjob", "study")
    assert umbel("submit", "--resume", "on-hub") == printed
    assert load_file("on-hub/model.safetensors")["line"].tolist() == line
