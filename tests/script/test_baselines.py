"""The baselines of a script are its plain runs: on each silo's rows, and on all of them."""

import contextlib
import json
from pathlib import Path

import numpy as np
import pytest
from commands import umbel as command
from safetensors.numpy import load_file

from umbel.report.comparison import MISSING, NO_SITES

from .study import Study, result

pytestmark = pytest.mark.process

STOPPING = ("linear.py", "--data", "{data}", "--epochs=30", "--rate=0.6", "--patience=1")


def compare(study: Study, *options: str, fails: bool = False) -> str:
    (study.folder / "simulation.yaml").write_text("central: all")
    data = [f"--data={name}={path}" for name, path in study.data.items()]
    with contextlib.chdir(study.folder):
        manifest = study.manifest(*STOPPING)
        return command("compare", manifest, *data, "--baselines=local,central", "--out=out", *options, fails=fails)


def losses(run: Path) -> list[float]:
    lines = next(run.rglob("history.jsonl")).read_text().splitlines()
    return [json.loads(line)["evaluate"]["loss"] for line in lines]


@pytest.mark.essential
def test_baselines_equal_plain_runs(tmp_path: Path) -> None:
    study = Study(tmp_path, [0, 3])
    halves = [np.split(rows, 2) for rows in study.rows]
    (pooled := tmp_path / "all").mkdir()
    np.save(pooled / "rows.npy", np.concatenate([half[part] for part in (0, 1) for half in halves]))
    said = compare(study, f"--data=all={pooled}")
    assert ["job-local", MISSING] in [line.split()[:2] for line in said.splitlines()]
    assert NO_SITES not in said
    *alone, central = (
        study.alone(*(word.replace("{data}", str(path)) for word in STOPPING))
        for path in (*study.data.values(), pooled)
    )
    assert len(alone[0]["seen"]) != len(alone[1]["seen"])
    for silo, plain in zip(study.data, alone, strict=True):
        (row,) = (line.split()[3:5] for line in said.splitlines() if line.startswith(f"job-local {silo} "))
        at_sites = [np.mean((rows[:, :3] @ plain["w"] - rows[:, 3]) ** 2) for _, rows in halves]
        assert list(map(float, row)) == pytest.approx(at_sites, rel=1e-3)
    local, sizes = study.folder / "out/job-local", [len(half[1]) for half in halves]
    assert len(losses(local)) == max(len(plain["seen"]) for plain in alone)
    assert losses(local)[-1] == pytest.approx(np.average([plain["seen"][-1, 0] for plain in alone], weights=sizes))
    for silo, plain in zip(study.data, alone, strict=True):
        np.testing.assert_allclose(result(next(local.glob(f"*/silos/{silo}")))["w"], plain["w"])
    np.testing.assert_allclose(losses(study.folder / "out/job-central"), central["seen"].ravel(), rtol=1e-6)
    (model,) = study.folder.glob("out/job-central/*/model.safetensors")
    np.testing.assert_allclose(load_file(model)["w"], central["w"])


def test_a_baseline_without_data_is_refused_before_any_simulation(tmp_path: Path) -> None:
    study = Study(tmp_path, [0])
    assert "the dataset all has no path" in compare(study, fails=True)
    assert not (study.folder / "out").exists()
