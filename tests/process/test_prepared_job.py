"""A preparation and its training in one job, with real processes."""

from pathlib import Path

import pytest
from commands import umbel as command
from safetensors.numpy import load_file
from unit.simulation.prepared_jobs import USUAL, manifest, paths, result_in, simulated, tables

import umbel

pytestmark = pytest.mark.process


def test_masked_sums_equal_the_simulation_and_a_restart_asks_nothing_again(tmp_path: Path) -> None:
    tables(tmp_path)
    right = result_in(simulated(tmp_path, USUAL))
    job = manifest(tmp_path, USUAL, privacy={"secureAggregation": "Quorum"})
    run = umbel.run(job, data=paths(tmp_path), out=tmp_path / "run", quiet=True)
    assert run.outcome == "Complete"
    assert result_in(run.path / "model.safetensors") == right
    assert umbel.read_names(run.path / "silos/west/state/model.safetensors").prepared == right
    for path in paths(tmp_path).values():
        path.write_text("")
    command("run", "--resume", run.path, "--rounds", "3")
    assert umbel.read_names(run.path / "model.safetensors").prepared == right
    weights = load_file(run.path / "model.safetensors")["w"]
    assert weights[0] == 3 * len(weights)


def test_a_failed_preparation_ends_the_job(tmp_path: Path) -> None:
    job = manifest(tmp_path, {"program": "sized:large", "client": "sized:questions"})
    run = umbel.run(job, out=tmp_path / "run", quiet=True)
    assert run.outcome == "Failed"
    assert run.reason.startswith("PreparationFailed: spec.prepare: its result has 160,011 bytes")
    assert not list(run.path.rglob("*.safetensors"))
