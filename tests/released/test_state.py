"""A run that was stopped under an earlier release goes on under today's."""

import json
from pathlib import Path

import ml_dtypes
import numpy as np
import pytest
from process.harness import Processes, processes
from safetensors.numpy import load_file

from .releases import COMMITS, evaluations, files, unpacked

pytestmark = pytest.mark.process

EXACT = COMMITS[COMMITS.index("547be614") :]  # the releases whose runs resume to the same bits
QUORUM = 7
LOCAL = {"output.weight", "output.bias"}


@files("stopped-run.tar.gz")
def test_a_stopped_run_goes_on(file: Path, tmp_path: Path) -> None:
    """With FedAdam's moments and the silos' private parameters: without either the loss would jump."""
    run = unpacked(file, tmp_path)
    history = run / "server/state/history.jsonl"
    before = history.read_text()
    with processes() as started:
        assert resume(started, run) == 0, (tmp_path / "output").read_text()
    assert history.read_text().startswith(before)
    records = [json.loads(line) for line in history.read_text().splitlines()]
    assert [record["round"] for record in records] == list(range(1, 127))
    assert all(record["outcome"] == "Committed" and record["full"] >= QUORUM for record in records)
    rows = json.loads((run / "server/state/silos.json").read_text())["silos"]
    assert {row.get("rounds") for row in rows} == {None}, "the release has not noted who was in its rounds"
    last, *new = records[122:]
    for record in new:
        assert record["train"]["loss"] == pytest.approx(last["train"]["loss"], rel=0.2)
        assert record["evaluate"]["accuracy"] == pytest.approx(last["evaluate"]["accuracy"], abs=0.01)
    assert not LOCAL & load_file(run / "model.safetensors").keys()
    for silo in (run / "silos").iterdir():
        assert load_file(silo / "state/model.safetensors").keys() >= LOCAL


@files("stopped-run-with-results*.tar.gz")
def test_a_stopped_run_ends_with_the_models_of_its_release(file: Path, tmp_path: Path) -> None:
    """With a buffer, a private tensor and a best model; from 7df7c50 on also with SCAFFOLD and secure aggregation.
    The run with torch has an optimizer, a scheduler and a counter in each silo, and a server that spools. The
    script has the objects of its `keep`, and its random generators. The one with a plain metric leaves unset the
    fields whose defaults the next release has changed. That of 0.11.0 draws from its silos' secret seeds.

    1e9b297 rounded bfloat16 weights after every step. Today's server does not, so these may differ by that rounding.
    """
    run = unpacked(file, tmp_path)
    history, expected_history = run / "server/state/history.jsonl", tmp_path / "expected/history.jsonl"
    stored = evaluations(history) if expected_history.exists() else []
    with processes() as started:
        assert resume(started, run) == 0, (tmp_path / "output").read_text()
    for name in ("model.safetensors", "best.safetensors"):
        found, expected = load_file(run / name), load_file(tmp_path / "expected" / name)
        assert found.keys() == expected.keys()
        for tensor, array in expected.items():
            tolerance = 2**-6 if array.dtype == ml_dtypes.bfloat16 and file.parent.name == "1e9b297" else 1e-6
            if file.parent.name in EXACT and "torch" not in file.name:  # torch's kernels depend on the CPU
                tolerance = 0
            np.testing.assert_allclose(found[tensor].astype(float), array.astype(float), rtol=tolerance, err_msg=tensor)
    if expected_history.exists():  # the stored rounds stay as they are, and the new ones have three digits
        exact = evaluations(expected_history)
        rounded = [{name: float(f"{value:.3g}") for name, value in metrics.items()} for metrics in exact]
        assert evaluations(history) == exact[: len(stored)] + rounded[len(stored) :]


def resume(started: Processes, run: Path) -> int:
    """The exit code."""
    return started.start(["run", "--resume", run], output=run.parent / "output").wait(180)
