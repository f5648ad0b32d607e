"""`umbel run` to its end, and what it leaves there."""

import hashlib
import re
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import load_file

from .harness import Run, Simulate, manifest

pytestmark = pytest.mark.process

SILOS = ("silo-1", "silo-2", "silo-3", "silo-4")


def digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


@pytest.mark.essential
def test_a_small_job_runs_to_complete(run: Run, simulate: Simulate) -> None:
    run.start(manifest(SILOS, seed=7)).complete()
    model = load_file(run.path / "model.safetensors")
    assert {name: array.shape for name, array in model.items()} == {
        "weight": (64,),
        "norm.mean": (3,),
        "norm.count": (),
    }
    assert np.isfinite(model["weight"]).all()
    assert model["norm.mean"] == pytest.approx(np.full(3, 3.0))  # one a round
    assert model["norm.count"] == 6
    for silo in SILOS:
        mine = load_file(run.path / "silos" / silo / "state" / "model.safetensors")
        assert mine.keys() == model.keys()
        assert all(np.array_equal(mine[name], model[name]) for name in model)
    assert run.committed() == [1, 2, 3]
    assert run.history()[2]["full"] == 4
    report = (run.path / "report.html").read_text()
    assert "Complete" in report
    assert not re.search(r"""(src|href)\s*=|@import|url\(|https?://(?!www\.w3\.org/)""", report), "loads something"
    assert not run.processes.family()

    # The updates of real silos arrive in any order. One seed still gives one model, to the last bit.
    same, other = (digest(simulate(manifest(SILOS, seed=seed)).path / "model.safetensors") for seed in (7, 8))
    assert digest(run.path / "model.safetensors") == same != other
