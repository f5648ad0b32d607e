"""The training study runs as it stands on its page, and its figures equal scikit-learn's for the same models."""

import re
import runpy
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import yaml
from commands import umbel as command
from safetensors.numpy import load_file
from scipy.stats import ttest_rel
from sklearn.metrics import roc_auc_score
from sklearn.preprocessing import StandardScaler

from umbel.report.comparison import AT_HOME

from .text import ROOT, blocks

PAGE = ROOT / "docs/train/study.md"
FEATURES = ["bypass", "urgent", "sex", "age75"]
SITES = [f"h{number}" for number in range(1, 17)]


def on_page(language: str) -> list[str]:
    return [block.text for block in blocks(language) if block.page == PAGE]


def auc_of(model: Path, site: str, scaled_by: list[str]) -> float:
    scaler = StandardScaler().fit(pd.concat(pd.read_csv(f"{each}/train.csv")[FEATURES] for each in scaled_by))
    rows = pd.read_csv(f"{site}/test.csv")
    scores = np.nan_to_num(scaler.transform(rows[FEATURES])) @ load_file(model)["coef_"][0]
    # Equal patients have to tie, also if the last bit of a product depends on their position.
    return float(roc_auc_score(rows["stay"] == "long", scores.round(9)))


@pytest.fixture(autouse=True)
def study(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    files = ("hospitals.py", "study.py", "simulation.yaml", "job.yaml")
    for name, text in zip(files, (*on_page("python")[:2], *on_page("yaml")[:2]), strict=True):
        Path(name).write_text(text)
    runpy.run_path("hospitals.py")


def test_the_study() -> None:
    _, simulate, _, *shown, export = on_page("console")[1].replace(";\n        ", "; ").splitlines()  # wrapped there
    assert set(shown) <= set(command(*simulate.split()[2:], "--quiet").splitlines())
    command(*export.split()[2:])
    federated = [auc_of(Path("run/model.safetensors"), site, SITES) for site in SITES]
    alone = []
    for site in SITES:
        # Only the last model of a trial is kept, so the other rounds' values come from its log.
        by_round = [float(auc) for auc in re.findall(r"auc (\S+)", Path(f"run/alone/{site}/trial.log").read_text())]
        assert by_round[9] == pytest.approx(auc_of(Path(f"run/alone/{site}/alone.safetensors"), site, [site]), abs=2e-3)
        alone.append(max(by_round))
    exported = pd.read_csv("paper/gains.csv", index_col="metric").loc["AUC", ["95 % from", "95 % to"]]
    assert list(exported) == pytest.approx(ttest_rel(federated, alone).confidence_interval(), abs=5e-4)


def keep_three_hospitals() -> list[str]:
    """Makes the job small, for the tests that do not need its gain."""
    job = yaml.safe_load(Path("job.yaml").read_text())
    del job["spec"]["results"], job["spec"]["silos"][3:]
    Path("job.yaml").write_text(yaml.safe_dump(job))
    Path("simulation.yaml").write_text(yaml.safe_dump({"data": {site: site for site in SITES[:3]}}))
    return SITES[:3]


def test_each_hospitals_model_at_the_others() -> None:
    sites = keep_three_hospitals()
    lines = command("compare", "job.yaml", "--baselines", "local", "--out", "comparison", "--quiet").splitlines()
    assert AT_HOME in lines
    row = next(line.split() for line in lines if line.split()[:3] == ["stay-local", "h3", "auc"])
    (model,) = Path("comparison/stay-local").glob("*/silos/h3/state/model.safetensors")
    right = [auc_of(model, site, sites) for site in sites]
    assert list(map(float, row[3:])) == pytest.approx([*right, np.mean(right)], abs=0.002)


def test_a_clinic_with_its_own_names_and_units_gives_the_same_model() -> None:
    keep_three_hospitals()
    command("simulate", "job.yaml", "--out", "alike", "--quiet")
    for file in Path("h2").iterdir():
        rows = pd.read_csv(file)
        rows.assign(age75=100 * rows["age75"]).rename(columns={"age75": "old"}).to_csv(file, index=False)
    Path("h2.yaml").write_text("localNames: {age75: old}\nlocalValues: {age75: {factor: 0.01}}")
    command("simulate", "job.yaml", "--out", "mapped", "--table", "h2=h2.yaml", "--quiet")
    alike, mapped = (load_file(f"{run}/model.safetensors")["coef_"] for run in ("alike", "mapped"))
    assert mapped == pytest.approx(alike)
