"""The guides to external validation and to bias run as they stand, and agree with scikit-learn."""

import re
import runpy
from pathlib import Path

import pandas as pd
import pytest
import yaml
from commands import umbel
from sklearn.metrics import brier_score_loss, recall_score, roc_auc_score

import umbel as api

from .text import ROOT, blocks

pytestmark = pytest.mark.process

DATA = {clinic: f"{clinic}.csv" for clinic in ("ky", "mn", "ms", "ny")}
TRAINING = """
import sys
import numpy as np
from umbel import script

rows = np.genfromtxt(sys.argv[1], delimiter=",", names=True)
inputs = np.column_stack([rows["depth"], rows["treated"]])
model = {"weight": np.zeros(2), "bias": np.zeros(1)}
for epoch in script.rounds(range(1), model, examples=len(rows)):
    for step in range(int(sys.argv[2])):
        errors = 1 / (1 + np.exp(-inputs @ model["weight"] - model["bias"])) - rows["deep"]
        model["weight"] -= 0.3 * errors @ inputs / len(rows)
        model["bias"] -= 0.3 * errors.mean()
"""


def read(language: str, page: str = "evaluation") -> list[str]:
    return [block.text for block in blocks(language) if block.page == ROOT / f"docs/train/{page}.md"]


def save(text: str) -> None:
    Path(text.splitlines()[0].removeprefix("# ")).write_text(text)


def run_console(text: str) -> None:
    """Runs the block's `umbel` commands, and checks that they print what it shows."""
    output = "".join(umbel(*command.split()) for command in re.findall(r"^\$ umbel (.*)", text, re.MULTILINE))
    assert [line for line in text.splitlines() if not line.startswith(("$", "…")) and line not in output] == []


@pytest.fixture
def rows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> pd.DataFrame:
    monkeypatch.chdir(tmp_path)
    Path("study").mkdir()
    for text in (*read("python")[:3], *read("yaml")):
        save(text)
    runpy.run_path("clinics.py")
    return pd.concat(map(pd.read_csv, DATA.values()), ignore_index=True)


def predict(rows: pd.DataFrame) -> list:
    return runpy.run_path("study/models.py")["predict"](rows)


def export_values(run: str) -> pd.Series:
    umbel("report", run, "--export", "results")
    table = pd.read_csv("results/estimates.csv", dtype={"subgroup": str}).fillna({"subgroup": ""})
    return table.set_index(["metric", "statistic", "subgroup"])["value"]


@pytest.mark.essential
def test_two_scores_are_compared_under_masks(rows: pd.DataFrame) -> None:
    run_console(read("console")[0])
    values = export_values("run")
    for name, risk in zip(("auc_old", "auc_new"), predict(rows), strict=True):
        assert values[name, "value", ""] == pytest.approx(roc_auc_score(rows.deep, risk), abs=0.001)
        assert values[name, "brier", ""] == pytest.approx(brier_score_loss(rows.deep, risk), abs=0.001)
    gain = 0
    for clinic in map(pd.read_csv, DATA.values()):
        old, new = (roc_auc_score(clinic.deep, risk) for risk in predict(clinic))
        gain += (new - old) * clinic.deep.sum() / rows.deep.sum()
    assert values["new_minus_old", "value", ""] == pytest.approx(gain, abs=0.001)
    assert "under secure aggregation" in Path("results/notes.txt").read_text("utf-8")
    assert api.Run("Complete", "", Path("run")).warnings == []
    assert not Path("run/model.safetensors").exists()
    assert "without a model file" in umbel("export", "run", "-o", "served", fails=True)


def test_results_by_subgroup(rows: pd.DataFrame) -> None:
    manifest = yaml.safe_load(Path("study/job.yaml").read_text())
    manifest["spec"] |= yaml.safe_load(*read("yaml", "bias"))
    Path("study/job.yaml").write_text(yaml.safe_dump(manifest))
    save(*read("python", "bias"))
    run_console(*read("console", "bias"))
    values = export_values("by-group")
    _, risk = predict(rows)
    for label, chosen in {"age=under 25": rows.age < 25, "smoker=Yes+missing": rows.smoker != "No"}.items():
        deep = rows.deep[chosen]
        assert values["auc", "value", label] == pytest.approx(roc_auc_score(deep, risk[chosen]), abs=0.001)
        assert values["sensitivity", "value", label] == round(recall_score(deep, risk[chosen] >= 0.5), 3)


def test_two_exported_models_are_compared(rows: pd.DataFrame) -> None:
    Path("train.py").write_text(TRAINING)
    for out, steps in (("first-run", "2"), ("second-run", "500")):
        job = api.Job(script="train.py", args=["{data}", steps], sample="study/sample.csv", silos=list(DATA))
        api.simulate(job, data=DATA, out=out, quiet=True)
    run_console(read("console")[2])
    save(read("python")[3])
    api.simulate("study", data=DATA, out="compared", quiet=True)
    values = export_values("compared")
    for name, risk in zip(("auc_old", "auc_new"), predict(rows), strict=True):
        assert values[name, "value", ""] == pytest.approx(roc_auc_score(rows.deep, risk), abs=0.001)
