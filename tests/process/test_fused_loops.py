"""A job that is large enough for Numba gives the same model with it, and with one that fails."""

from pathlib import Path

import pytest

import umbel

pytestmark = [pytest.mark.process, pytest.mark.frameworks]

CLIENT = """
import threading

import numpy as np
import umbel
from umbel.fused import compiler


class Noise(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros((2001, 10_001), "bfloat16")}

    def num_examples(self, ctx):
        return 100

    def fit(self, parameters, ctx):
        for thread in threading.enumerate():  # so that round 2 certainly uses what can be compiled
            if thread.name == "compiler":
                thread.join()
        print(f"round {ctx.round} has {len(compiler.compiled)} kernels", flush=True)
        parameters["w"][:] = np.random.default_rng(ctx.round).normal(0, 0.01, 10_001).astype("bfloat16")
        return umbel.Update(parameters)


app = Noise()
"""
JOB = """
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: large}
spec:
  app: {client: "client:app"}
  seed: 0
  rounds: {total: 2}
  strategy: {name: DiLoCo}
  compression: {updates: Int4, model: Int4}
  evaluation: {everyRounds: 0}
  privacy: {minCohort: 1, allowSmallCohort: true}
  silos: [{name: a, dataset: none}]
"""


def run_job(folder: Path, name: str) -> tuple[bytes, str]:
    """Returns the model's file and all logs."""
    run = umbel.run(folder / "job.yaml", out=folder / name, quiet=True)
    assert run.outcome == "Complete"
    logs = "".join(log.read_text() for log in run.path.rglob("*.log"))
    return (run.path / "model.safetensors").read_bytes(), logs


def test_numba_changes_no_bit_and_its_failure_stops_nobody(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "client.py").write_text(CLIENT)
    (tmp_path / "job.yaml").write_text(JOB)
    fused_model, logs = run_job(tmp_path, "fused")
    assert "round 2 has 1 kernels" in logs
    assert "Numba has failed" not in logs

    monkeypatch.setenv("NUMBA_DISABLE_JIT", "1")
    numpy_model, logs = run_job(tmp_path, "numpy")
    assert "round 2 has 0 kernels" in logs
    assert logs.count("Numba has failed") == 2, "in both processes of the silo"
    assert '"where": "umbel.fused.kernels"' in logs, "the server logs only the module that has raised"
    assert fused_model == numpy_model
