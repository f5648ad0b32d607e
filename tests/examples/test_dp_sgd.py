"""A plain script learns the digits at ε = 1, in real silos with secret noise and in a simulation with seeded noise."""

import runpy
import shutil
from pathlib import Path

import numpy as np
import pytest
import yaml
from example_jobs.running import EXAMPLES, complete
from safetensors.numpy import load_file

import umbel
from umbel.sdk.context import Dataset

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

FOLDER = EXAMPLES / "dp-sgd"


def accuracy(weight: np.ndarray) -> float:
    """On the held-out digits of all three silos. The job releases this only with noise."""
    examples = runpy.run_path(str(FOLDER / "client.py"))["examples"]
    held = [examples(umbel.Context(dataset=Dataset(f"digits-{k}-of-3"), config={"batchSize": 1}))[1] for k in (1, 2, 3)]
    return float(np.mean([((x.numpy() @ weight.T).argmax(1) == y.numpy()).mean() for ((x, y),) in held]))


def test_a_simulation_learns_and_repeats_itself(tmp_path: Path) -> None:
    one, other = (umbel.simulate(FOLDER / "job.yaml", out=tmp_path / name, quiet=True) for name in "ab")
    assert one.outcome == "Complete"
    weights = [load_file(run.path / "model.safetensors")["weight"] for run in (one, other)]
    assert np.array_equal(*weights)
    assert 0.8 < accuracy(weights[0]) < 0.92


@pytest.mark.process
def test_two_real_runs_with_one_seed_differ(tmp_path: Path) -> None:
    """With one silo, because importing the libraries takes longer than the training."""
    job = shutil.copytree(FOLDER, tmp_path / "job") / "job.yaml"
    written = yaml.safe_load(job.read_text())
    written["spec"]["silos"] = [{"name": "silo-1", "dataset": "digits-1-of-1"}]
    written["spec"]["privacy"] |= {"minCohort": 1, "allowSmallCohort": True}
    job.write_text(yaml.safe_dump(written))
    one, other = (complete(job, tmp_path / name) for name in "ab")
    assert "noise multiplier" in (one.path / "silos/silo-1/client.log").read_text()
    assert np.abs(one.model["weight"] - other.model["weight"]).mean() > 0.05
    assert accuracy(one.model["weight"]) > 0.8
