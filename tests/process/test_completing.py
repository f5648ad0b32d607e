"""`umbel run` to its end, and what it leaves there."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import load_file

from . import harness
from .harness import Processes, Run, manifest

pytestmark = pytest.mark.process

SILOS = ("silo-1", "silo-2", "silo-3", "silo-4")


def digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def started(processes: Processes, folder: Path, seed: int) -> Run:
    folder.mkdir()
    run = Run(processes, folder).start(manifest(SILOS, seed=seed))
    run.complete()
    return run


@pytest.fixture(scope="module")
def first(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Run]:
    """A small job, run to its end."""
    with harness.processes() as processes:
        yield started(processes, tmp_path_factory.mktemp("first") / "job", seed=7)


def test_a_small_job_runs_to_complete(first: Run) -> None:
    run = first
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


def test_one_seed_gives_one_model_to_the_last_bit(first: Run, processes: Processes, tmp_path: Path) -> None:
    """All silos take part, and their updates arrive in any order."""
    second, other = (started(processes, tmp_path / str(seed), seed) for seed in (7, 8))
    models = [digest(run.path / "model.safetensors") for run in (first, second, other)]
    assert models[0] == models[1]
    assert models[0] != models[2]
