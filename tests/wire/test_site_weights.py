"""`umbel client --weight` against a real server. tests/reference pairs a site's weight with the other settings."""

import json
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from safetensors.numpy import load_file

from .deployment import APP, PATIENCE, SERVER_NAME, UMBEL, Deployment, deployed, manifest

pytestmark = pytest.mark.process

WEIGHTS = {"silo-1": 150, "silo-2": 0, "silo-3": 0}  # silo-k has 10·k examples, and adds k to the model


def command(server: Deployment, silo: str) -> list[str]:
    tls, state = server.credentials(silo).certificate.parent, server.folder / silo
    options = [f"--server={server.url}", f"--server-name={SERVER_NAME}", f"--tls={tls}", f"--state={state}"]
    weight = [f"--weight={WEIGHTS[silo]}"] if WEIGHTS[silo] else []
    return [*UMBEL, "client", "--client=tiny:app", f"--path={APP}", *options, *weight]


@pytest.mark.parametrize(
    ("weighting", "mean", "departures"),
    [("Examples", (150 * 1 + 20 * 2 + 30 * 3) / 200, {"siteWeight": 1}), ("Uniform", 2.0, None)],
)
def test_a_site_decides_unless_the_job_does(tmp_path: Path, weighting: str, mean: float, departures: Any) -> None:
    job = manifest(list(WEIGHTS), rounds={"total": 1, "quorum": 3}, strategy={"weighting": weighting})
    with deployed(tmp_path, job) as server, ExitStack() as stack:
        clients = []
        for silo in WEIGHTS:
            clients.append(stack.enter_context(subprocess.Popen(command(server, silo), stderr=subprocess.PIPE)))
            stack.callback(clients[-1].kill)
        logs = [client.communicate(timeout=PATIENCE)[1].decode() for client in clients]
    model = load_file(tmp_path / "silo-2/model.safetensors")
    assert (model["body.bias"], model["norm.mean"]) == (pytest.approx(mean), pytest.approx(mean))
    record = json.loads((tmp_path / "state/history.jsonl").read_text())
    assert (record["examples"], record.get("departures")) == (60, departures)
    assert ("this site's weight does not apply" in logs[0]) == (departures is None)


def test_a_weight_beyond_the_limit_for_examples_is_refused(tmp_path: Path) -> None:
    with deployed(tmp_path, manifest(list(WEIGHTS), rounds={"total": 1}, limits={"maxExamples": 100})) as server:
        done = subprocess.run(command(server, "silo-1"), capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.returncode != 0
    assert "spec.limits.maxExamples, and so must a site's weight" in done.stderr
