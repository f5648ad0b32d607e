"""The training study runs as it stands on its page, and its figures equal scikit-learn's for the same models."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from commands import umbel as command
from safetensors.numpy import load_file
from sklearn.metrics import roc_auc_score
from sklearn.preprocessing import StandardScaler

from umbel.report.comparison import AT_HOME

from .text import ROOT, blocks

PAGE = ROOT / "docs/train/study.md"
FEATURES = ["age", "bmi", "depth", "bleeding", "treated"]
TRAINING = ["ky", "mn", "ms"]
SITES = [*TRAINING, "ny"]


def on_page(language: str) -> list[str]:
    return [block.text for block in blocks(language) if block.page == PAGE]


def auc_of(model: Path, site: str) -> float:
    scaler = StandardScaler().fit(pd.read_csv("pooled/train.csv")[FEATURES])
    rows = pd.read_csv(f"{site}/test.csv")
    scores = np.nan_to_num(scaler.transform(rows[FEATURES])) @ load_file(model)["coef_"][0]
    return float(roc_auc_score(rows["pockets"] == "deep", scores))


@pytest.fixture(autouse=True)
def study(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    files = ("clinics.py", "study.py", "job.yaml", "simulation.yaml")
    for name, text in zip(files, (*on_page("python")[:2], *on_page("yaml")[:2]), strict=True):
        Path(name).write_text(text)
    runpy.run_path("clinics.py")


def test_the_study() -> None:
    typed, titles, *shown = on_page("console")[1].splitlines()
    said = [line.split() for line in command(*typed.split()[2:], "--quiet").splitlines()]
    start = said.index(titles.split()) + 1
    assert AT_HOME.split() in said[:start]
    models = [next(Path("comparison", name).glob("*/model.safetensors")) for name in ("gums", "gums-central")]
    models += [next(Path("comparison/gums-local").glob(f"*/silos/{name}/state/model.safetensors")) for name in TRAINING]
    for model, printed, line in zip(models, said[start : start + len(shown)], shown, strict=True):
        right = [auc_of(model, site) for site in SITES]
        for row in (printed, line.split()):
            assert list(map(float, row[-len(SITES) - 1 :])) == pytest.approx([*right, np.mean(right)], abs=0.002)
    reported = dict(re.findall(r"^  (\w\w) +\w+ +\d+ +([\d.]+)", on_page("console")[0], re.MULTILINE))
    for site in SITES:  # a run has the model of its simulation
        assert float(reported[site]) == pytest.approx(auc_of(models[0], site), abs=0.002)


def test_a_clinic_with_its_own_names_and_units_gives_the_same_model() -> None:
    command("simulate", "job.yaml", "--out", "alike", "--quiet")
    for file in Path("mn").iterdir():
        rows = pd.read_csv(file)
        rows.assign(age=12 * rows["age"]).rename(columns={"age": "months"}).to_csv(file, index=False)
    Path("mn.yaml").write_text(f"localNames: {{age: months}}\nlocalValues: {{age: {{factor: {1 / 12}}}}}")
    command("simulate", "job.yaml", "--out", "mapped", "--table", "mn=mn.yaml", "--quiet")
    alike, mapped = (load_file(f"{run}/model.safetensors")["coef_"] for run in ("alike", "mapped"))
    assert mapped == pytest.approx(alike)
