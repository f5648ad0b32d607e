"""Some defaults changed in 0.5. What 0.4.0 has begun keeps its values."""

import copy
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from manifests import job_manifest, silo_entries
from safetensors.numpy import load_file
from unit.operator.hub.world import World, started

from umbel.job import load
from umbel.server.storage.checkpoint_store import stored_settings
from umbel_operator.agent.decisions.series import read_series
from umbel_operator.agent.values import federatedclient
from umbel_operator.agent.values.request import ApprovalRequest, request_of
from umbel_operator.hub.observed import key

from .masked_job import CLIENT, MEAN, SILOS
from .releases import taken_from

pytestmark = pytest.mark.process

MASKS = {"secureAggregation": "Quorum"}
JOBS = {name: {"strategy": {"name": name}, "privacy": MASKS} for name in ("FedAvg", "FedAvgM", "FedYogi", "FedNova")}
JOBS["TrimmedMean"] = {"strategy": {"name": "TrimmedMean"}, "privacy": {"allowIndividualRelease": True}}
# The release's own reconcile, with its API server in memory, and its agent's approval of the first client.
OLD_HUB = """
import json, sys
from unit.operator.hub.world import started
from umbel_operator.agent import federatedclient
from umbel_operator.agent.approvals import request, series

found = {}
for name, spec in json.loads(sys.argv[1]).items():
    world = started(**spec)
    first = request.request_of(federatedclient.read(next(iter(world.clients.values()))))
    found[name] = {
        "job": world.obj,
        "objects": list(world.objects.values()),
        "manifest": world.one("ConfigMap")["data"],
        "approved": first.fingerprint,
        "series": series.series_text([series.JobSeries(name="s", first=first, jobs=3, by="ada", at="t")]),
    }
print(json.dumps(found))
"""


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("old")
    for part in ("runtime", "operator", "tests"):
        taken_from(Path("dbb244ad"), part, folder)
    return folder


def python(release: Path | None, *arguments: Any, check: bool = True) -> subprocess.CompletedProcess[str]:
    path = os.pathsep.join(map(str, release.iterdir())) if release else ""
    done = subprocess.run(
        [sys.executable, *arguments], env={**os.environ, "PYTHONPATH": path}, capture_output=True, text=True
    )
    assert done.returncode == 0 or not check, done.stdout + done.stderr
    return done


@pytest.fixture(scope="module")
def old_hub(old: Path) -> dict[str, Any]:
    return json.loads(python(old, "-c", OLD_HUB, json.dumps(JOBS)).stdout)


def first_request(world: World) -> ApprovalRequest:
    return request_of(federatedclient.read(next(iter(world.clients.values()))))


@pytest.mark.parametrize("restored", [False, True], ids=["upgraded", "restored without its ConfigMap"])
@pytest.mark.parametrize("name", JOBS)
def test_a_running_job_keeps_its_values_and_its_approval(old_hub: dict[str, Any], name: str, restored: bool) -> None:
    before = old_hub[name]
    world = World()
    world.obj = copy.deepcopy(before["job"])
    # A real API server has stored these defaults of that release's CRD in the job. The one in memory stores none.
    world.obj["spec"].setdefault("rounds", {})["gatherSeconds"] = 60
    world.obj["spec"].setdefault("evaluation", {})["timeoutSeconds"] = 120
    world.objects = {key(obj): obj for obj in before["objects"] if not (restored and obj["kind"] == "ConfigMap")}
    world.settle()
    assert world.one("ConfigMap")["data"] == before["manifest"]
    assert first_request(world).fingerprint == before["approved"]


def test_a_new_job_keeps_the_new_values_if_its_config_map_is_lost(old_hub: dict[str, Any]) -> None:
    world = started(**JOBS["FedAvgM"])
    lost = world.objects.pop(key(world.one("ConfigMap")))
    world.settle()
    assert world.one("ConfigMap")["data"] == lost["data"] != old_hub["FedAvgM"]["manifest"]


def test_a_series_covers_the_values_that_were_approved(old_hub: dict[str, Any]) -> None:
    (series,) = read_series(old_hub["FedAvg"]["series"])
    rounds = {"total": 3, "updates": 3, "quorum": 3, "partialUpdates": "Rescale"}
    assert series.differences(first_request(started(**JOBS["FedAvg"], rounds=rounds))) == []
    assert series.differences(first_request(started(**JOBS["FedAvg"]))) == ["partial_updates"]


def manifest(strategy: str) -> dict[str, Any]:
    spec = {
        "app": {"client": "client:app", "config": {"buffer": False}},
        "strategy": {"name": strategy},
        "rounds": {"total": 1},
        "evaluation": {"everyRounds": 0},
        "silos": silo_entries(SILOS, "rows"),
    }
    return job_manifest("job", spec)


@pytest.mark.parametrize("strategy", ["FedAvgM", "own:Own"])
def test_a_stored_run_keeps_its_momentum(old: Path, tmp_path: Path, strategy: str) -> None:
    (tmp_path / "client.py").write_text(CLIENT)
    (tmp_path / "own.py").write_text("from umbel.algorithms.momentum import FedAvgM\nclass Own(FedAvgM): pass")
    (tmp_path / "job.yaml").write_text(json.dumps(manifest(strategy)))
    run = tmp_path / "run"
    python(old, "-m", "umbel", "run", tmp_path / "job.yaml", "--out", run)
    python(None, "-m", "umbel", "run", "--resume", run, "--rounds", "2")
    assert load_file(run / "model.safetensors")["w"] == pytest.approx([MEAN + 1.9 * MEAN])
    assert load(run / "job.yaml").defaults.release == ""
    stored = stored_settings(run / "server/state/checkpoints")
    assert stored is not None
    assert "defaults" not in stored, "a server that is started by hand sees it too"
