"""A script gives the same model in pods as under `umbel run`, in a study with a test silo and results by silo."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from safetensors.numpy import load_file

import umbel

from .data import keep_data
from .federation import TROUBLED, Federation, unasked

pytestmark = pytest.mark.cluster

ROLES = {"silo-1": "Train", "silo-3": "Train", "silo-2": "Evaluate"}  # one that trains is in each cluster
SILOS = tuple(ROLES)
APP = {"script": "line.py", "args": ["{data}"], "sample": "sample.csv"}
ROWS = {silo: "".join(f"{i / (20 * n)},{i / 20}\n" for i in range(20 * n)) for n, silo in enumerate(SILOS, 1)}
SPEC = {
    "silos": [{"name": silo, "dataset": silo, "role": role} for silo, role in ROLES.items()],
    "rounds": {"quorum": 2, "timeoutSeconds": 300},
    "privacy": {"minCohort": 2, "allowSmallCohort": True},
    "results": {"bySilo": True},
}


def run_locally(folder: Path) -> umbel.Run:
    for name in (APP["script"], APP["sample"]):
        (folder / str(name)).write_bytes((TROUBLED / str(name)).read_bytes())
    for silo, rows in ROWS.items():
        (folder / f"{silo}.csv").write_text(rows)
    kind = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "script"}}
    (folder / "job.yaml").write_text(json.dumps({**kind, "spec": {"app": APP, **SPEC}}))
    return umbel.run(folder / "job.yaml", data={silo: folder / f"{silo}.csv" for silo in SILOS}, out=folder / "run")


def site(silo: str, image: str) -> dict[str, object]:
    dataset = {"volumeClaim": f"rows-of-{silo}", "subPath": "rows.csv"}
    policy = {**unasked(image), "scripts": ["line.py {data}"], "privacy": {"minCohort": 2, "allowResultsBySilo": True}}
    return {"policy": policy, "datasets": {silo: dataset}}


def test_a_script_gives_the_model_of_a_local_run(federation: Federation, troubled: str, tmp_path: Path) -> None:
    for silo, rows in ROWS.items():
        keep_data(federation.cluster_of(silo), silo, f"rows-of-{silo}", "rows.csv", rows)
    with (
        federation.sites({silo: site(silo, troubled) for silo in SILOS}),
        federation.job("script", app={"image": troubled, **APP}, metrics=None, **SPEC) as job,
    ):
        job.until_complete()
        assert job.condition("Complete")["reason"] == "ScriptsEnded"
        federation.umbel("model", "get", "script", "-o", tmp_path / "model.safetensors")
    in_pods = load_file(tmp_path / "model.safetensors")["slope"]
    assert in_pods.tolist() == run_locally(tmp_path).model["slope"].tolist() != [0]
