"""spec.results.compareWith for each kind of code, with real processes."""

import json
import shutil
from pathlib import Path

import pytest
from commands import umbel as command
from e2e import datasets
from e2e.backend import CODE
from e2e.study import BOTH, SILOS, expect_loss_gain, write_study
from e2e.table import Journey

import umbel

pytestmark = pytest.mark.process


@pytest.mark.parametrize("privacy", [{}, {"secureAggregation": "Quorum"}], ids=["plain", "masked"])
def test_a_run_trains_its_silos_alone_and_compares(tmp_path: Path, privacy: dict[str, str]) -> None:
    baselines = ["Alone", "BestAlone", "Initial"]
    job = write_study(tmp_path, **BOTH | {"results": {"compareWith": baselines}}, privacy=privacy)
    output = command("run", job, "--out", tmp_path / "run")
    gains = json.loads((tmp_path / "run/model.record.json").read_text())["gains"]
    for baseline in baselines:
        assert expect_loss_gain(baseline, blurred=True) in gains
        assert expect_loss_gain(baseline) not in gains
    # Under masks each silo blurs, with a secret of its own.
    assert len({file.read_bytes() for file in (tmp_path / "run").rglob("blur-secret")}) == (
        len(SILOS) if privacy else 0
    )
    assert output.count("\ngain    ") == 6
    assert "compares one model" in command("run", "--resume", tmp_path / "run", "--rounds=4", fails=True)


def test_a_simulated_script(tmp_path: Path) -> None:
    job = write_study(tmp_path, "script", SILOS[:3], results={"compareWith": ["Alone", "BestAlone"], "bySilo": True})
    gains = umbel.simulate(job, out=tmp_path / "run", quiet=True).gains
    assert expect_loss_gain("Alone", SILOS[:3]) in gains
    assert expect_loss_gain("BestAlone", SILOS[:3]) in gains


@pytest.mark.frameworks
def test_trainers_with_the_same_rows_gain_nothing_over_training_alone(tmp_path: Path) -> None:
    manifest = Journey("trainer", "simulate", "plain", "none").uninterrupted(SILOS[:2])
    manifest["spec"]["rounds"]["total"] = 3  # the epochs of the journeys' scripts
    manifest["spec"]["results"] = BOTH["results"] | {"bySilo": True}
    manifest["spec"]["privacy"] = {"minCohort": 2, "allowSmallCohort": True}
    job = shutil.copytree(CODE, tmp_path / "job") / "job.yaml"
    job.write_text(json.dumps(manifest))
    datasets.write(tmp_path, ["rows"])
    run = umbel.simulate(job, out=tmp_path / "run", quiet=True, data=dict.fromkeys(SILOS[:2], tmp_path / "rows"))
    alone, initial = run.gains
    assert alone["difference"] == pytest.approx(0, abs=1e-5)
    assert initial["difference"] == pytest.approx(run.history[-1]["loss"] - run.initial_metrics["loss"])
