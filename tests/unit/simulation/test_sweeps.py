"""`umbel.compare`: sweeps over values, and metrics that are measured on the same clients."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

import umbel
from umbel.errors import CliError
from umbel.job import load

from .experiment import client, manifest

NUMBERED: dict[str, Any] = {"population": 1000, "dataset": "d-{client}"}


@pytest.fixture(autouse=True)
def in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_every_combination_is_simulated_with_every_seed(tmp_path: Path) -> None:
    (tmp_path / "simulation.yaml").write_text("device: {mbit: 0.000064}")  # a second each way
    sweep = {"app.config.step": np.arange(1, 5), "device.seconds": [10, 30]}
    found = umbel.compare(manifest(tmp_path), sweep=sweep, seeds=[7, 9])
    wanted = [(step, seconds, seed) for step in range(1, 5) for seconds in (10, 30) for seed in (7, 9)]
    assert found.outcome == "Complete"
    for (step, seconds, seed), row, run in zip(wanted, found.rows, found.runs, strict=True):
        assert (row["app.config.step"], row["device.seconds"], row["seed"]) == (step, seconds, seed)
        assert (row["loss"], row["simulated time"]) == pytest.approx((2 * step, 2 * (seconds + 2)))
        assert load(run.path / "job.yaml").spec.app.config == {"step": step}
    assert found.report.read_text().count("<polyline") == 8 * 4


def test_jobs_built_in_python_are_compared_with_a_baseline(tmp_path: Path) -> None:
    client(tmp_path)
    jobs = [umbel.Job("steady:app", rounds=3, config={"step": step}) for step in (-1, -2)]
    rows = umbel.compare(jobs, baselines=["local"], target="loss=-1.5").rows
    assert {row["job"]: row["rounds to loss -1.5"] for row in rows} == {"job-1": 2, "job-2": 1, "job-1-local": 2}


def test_jobs_with_other_cohorts_and_seeds_have_the_same_evaluators(tmp_path: Path) -> None:
    client(tmp_path, metrics="loss=number(ctx)")
    jobs = [manifest(tmp_path, "one", seed=1), manifest(tmp_path, "two", seed=2)]
    rows = umbel.compare(jobs, sweep={"cohort": [3, 8]}, baselines="local", **NUMBERED).rows
    assert len(rows) == 5
    assert len({row["loss"] for row in rows}) == 1


def test_jobs_with_other_clients_are_marked(tmp_path: Path) -> None:
    with pytest.warns(UserWarning, match="two: not evaluated on the same clients as one"):
        found = umbel.compare([manifest(tmp_path, "one"), manifest(tmp_path, "two", silos=4)])
    assert "not be comparable" in found.report.read_text()


def test_a_job_whose_evaluation_misses_a_client_is_marked(tmp_path: Path) -> None:
    client(tmp_path, metrics="loss=1 / (round(w) - number(ctx))")
    with pytest.warns(UserWarning, match="^job step=1: some clients did not evaluate the final model"):
        umbel.compare(manifest(tmp_path, silos=5), sweep={"app.config.step": [1, 9]})


def test_a_value_that_is_a_path_stays_in_the_folder(tmp_path: Path) -> None:
    job = manifest(tmp_path, config={"step": 1, "file": "a"})
    found = umbel.compare(job, sweep={"app.config.file": ["x/../../b", "x_.._.._b"]})
    assert [run.path.parents[1] for run in found.runs] == [found.path] * 2


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"sweep": {"rounds.updates": [4, 5]}, "cohort": 6, **NUMBERED}, "updates=4 and updates=5 are the same"),
        ({"sweep": {"strategy.name": "FedProx"}}, "'FedProx' is not a list of values"),
        ({"sweep": {"rounds.total": range(1001)}}, "has 1,001 combinations"),
        ({"seeds": 0}, "seeds: 0 must be a positive integer"),
        ({"seeds": 2, "seed": 1}, "seed: gives all simulations the same seed"),
    ],
)
def test_an_error_comes_before_anything_runs(tmp_path: Path, given: dict[str, Any], said: str) -> None:
    with pytest.raises(CliError, match=said):
        umbel.compare(manifest(tmp_path), **given)
    assert not (tmp_path / "runs").exists()
