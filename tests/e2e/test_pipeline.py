"""The script of docs/train/pipelines.md, with only an author's role. The API server, the operator, the agents and the
servers are real, and log at the level debug.

There is no node, so the script's `umbel` reads a model volume in its folder instead of a pod.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from docs.text import blocks
from safetensors.numpy import load_file

from umbel import Job

from .approving import ApprovingHub, approving_hub
from .backend import PATIENCE
from .table import IMAGE, SILOS

pytestmark = [pytest.mark.api, pytest.mark.process]

UMBEL = """#!{python}
import functools, pathlib, sys
if "model" in sys.argv:
    sys.path += {path!r}
    from e2e.server_pods import read_volume_folder
    from umbel_operator.kube import volume_reader
    volume_reader.output = functools.partial(read_volume_folder, pathlib.Path("servers").resolve())
from umbel.cli.main import main
main()
"""


@pytest.fixture
def hub(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ApprovingHub]:
    monkeypatch.chdir(tmp_path)
    Path("my-job").mkdir()
    Path("bin").mkdir()
    Path("bin/umbel").write_text(UMBEL.format(python=sys.executable, path=sys.path))
    Path("bin/umbel").chmod(0o700)
    monkeypatch.setenv("UMBEL_LOG_LEVEL", "debug")
    with approving_hub(tmp_path, SILOS[:3], "line_client:app") as running:
        monkeypatch.delenv("UMBEL_LOG_LEVEL")  # a server has to learn the level from the hub
        yield running


def run_pipeline(hub: ApprovingHub, name: str, *, max_loss: float, rate: object = 0.1) -> tuple[int, str]:
    """Returns the script's exit code and its standard output."""
    job = Job("line_client:app", name=name, image=IMAGE, silos=hub.silos, rounds=2, config={"rate": rate})
    Path("my-job/job.yaml").write_text(job.yaml())
    (script,) = (block.text for block in blocks("bash") if block.page.name == "pipelines.md")
    variables = {
        "PATH": f"{hub.folder}/bin:{os.environ['PATH']}",
        "KUBECONFIG": str(hub.folder / "author"),
        "MAX_LOSS": str(max_loss),
    }
    with subprocess.Popen(["bash", "-c", script], env=os.environ | variables, stdout=subprocess.PIPE, text=True) as run:
        try:
            hub.until(lambda: name in hub.api.kubectl("get", "federatedjobs", "--output=name"), "the job")
            hub.approve(name)
            printed, _ = run.communicate(timeout=PATIENCE)
        finally:
            run.kill()
    return run.returncode, printed


def test_the_script_branches_on_the_outcome_and_a_metric(hub: ApprovingHub) -> None:
    assert run_pipeline(hub, "failing", max_loss=1e9, rate="not a number") == (1, "failed: PreflightFailed\n")
    assert "Code" in {silo["failure"] for silo in json.loads(Path("status.json").read_text())["silos"]}

    assert run_pipeline(hub, "rejected", max_loss=0) == (3, "rejected: the loss is not below 0\n")
    assert not Path("model.safetensors").exists()

    assert run_pipeline(hub, "accepted", max_loss=1e9)[0] == 0
    assert list(load_file("model.safetensors")) == ["line"]
    status = json.loads(Path("status.json").read_text())
    assert (status["state"], status["round"], status["warnings"]) == ("Complete", 2, [])
    check_debug_logs(hub)


def check_debug_logs(hub: ApprovingHub) -> None:
    """Operator, agents and servers have logged at debug, and none of them a token or a key."""
    agent = hub.folder / hub.silos[0]
    (server_log,) = hub.folder.glob("servers/accepted-*/job/server.log")
    (user,) = yaml.safe_load((agent / "hub.kubeconfig").read_text())["users"]
    for file in (hub.folder / "operator.log", agent / "agent.log", server_log):
        text = file.read_text()
        assert '"level": "debug"' in text, file
        for secret in (user["user"]["token"], "eyJhbGci", "PRIVATE KEY", "LS0tLS1CRUdJTi"):  # a JWT, and PEM in base64
            assert secret not in text, file
