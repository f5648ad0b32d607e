"""Under `umbel run`, silos that write to the same relative path do not share the file."""

import subprocess
import sys
from pathlib import Path

import pytest
from safetensors.numpy import load_file

pytestmark = pytest.mark.process

JOB = """
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: saving}
spec:
  app: {client: "client:app"}
  rounds: {total: 2}
  evaluation: {everyRounds: 0}
  silos: [{name: silo-1, dataset: a}, {name: silo-2, dataset: a}, {name: silo-6, dataset: a}]
"""
CLIENT = """
import numpy as np, umbel

class Saving(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        if ctx.round == 1:
            np.savetxt("best.txt", [np.loadtxt("best.txt") * int(ctx.silo[-1])])
        return umbel.Update({"w": np.loadtxt("best.txt", ndmin=1)})

app = Saving()
"""


def test_each_silo_loads_what_it_has_saved(tmp_path: Path) -> None:
    for name, text in {"job.yaml": JOB, "client.py": CLIENT, "best.txt": "10"}.items():
        (tmp_path / name).write_text(text)
    subprocess.run([sys.executable, "-m", "umbel", "run", "job.yaml", "--out", "out"], cwd=tmp_path, check=True)
    assert load_file(tmp_path / "out/model.safetensors")["w"] == pytest.approx((10 + 20 + 60) / 3)
    assert (tmp_path / "best.txt").read_text() == "10"
    assert float((tmp_path / "out/silos/silo-6/state/umbel-work/best.txt").read_text()) == 60
