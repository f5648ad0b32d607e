"""A script gives the same model in pods as under `umbel run`."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from safetensors.numpy import load_file

import umbel

from .data import keep_data
from .federation import TROUBLED, Federation, unasked

pytestmark = pytest.mark.cluster

SILOS = ("silo-1", "silo-3")  # one in each cluster
APP = {"script": "line.py", "args": ["{data}"], "sample": "sample.csv"}
ROWS = {silo: "".join(f"{i / (20 * n)},{i / 20}\n" for i in range(20 * n)) for n, silo in enumerate(SILOS, 1)}
SPEC = {
    "silos": [{"name": silo, "dataset": silo} for silo in SILOS],
    "rounds": {"quorum": len(SILOS), "timeoutSeconds": 300},
    "privacy": {"minCohort": len(SILOS), "allowSmallCohort": True},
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
    return {"policy": {**unasked(image), "scripts": ["line.py {data}"]}, "datasets": {silo: dataset}}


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
