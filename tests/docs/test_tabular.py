"""The guide to tabular data in PyTorch runs as it stands, and agrees with scikit-learn."""

import re
import runpy
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from commands import umbel
from safetensors.numpy import load_file
from sklearn.metrics import roc_auc_score
from sklearn.preprocessing import StandardScaler

from .text import ROOT, blocks

pytestmark = pytest.mark.frameworks

TRAINING = ROOT / "docs/train/tabular.md"
FEATURES = ["age", "bmi", "depth"]
NEW_CLINIC = re.compile(r"^ +ny +test +(?P<examples>\d+) +(?P<auc>[\d.]+)", re.MULTILINE)


@pytest.fixture(autouse=True)
def files_of_the_guides(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Saves each block under the name in its first line."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "train", raising=False)
    for block in (*blocks("python"), *blocks("yaml")):
        if block.page == TRAINING:
            Path(block.text.splitlines()[0].removeprefix("# ")).write_text(block.text)
    yield
    sys.modules.pop("train", None)


def run_console_block(number: int) -> str:
    """Runs one block's commands, and returns the output of the last one."""
    programs = {"python": runpy.run_path, "cp": shutil.copy, "umbel": umbel}
    console = [block.text for block in blocks("console") if block.page == TRAINING][number]
    for command in re.findall(r"^\$ (.*)", console, re.MULTILINE):
        program, *arguments = command.split()
        output = programs[program](*arguments)
    return output


def compute_logits(patients: pd.DataFrame) -> np.ndarray:
    """Applies the trained weights without Umbel, with a scaler that is fitted to the pooled rows."""
    pooled = pd.concat(pd.read_csv(f"{clinic}.csv") for clinic in ("ky", "mn", "ms"))
    scaled = StandardScaler().fit(pooled[FEATURES]).transform(patients[FEATURES])
    inputs = np.column_stack([np.nan_to_num(scaled), patients["arm"] == "C", patients["arm"] == "T"])
    model = load_file("run/model.safetensors")
    return inputs @ model["weight"].T + model["bias"]


def test_the_model_predicts_and_is_tested_at_a_new_clinic(capsys: pytest.CaptureFixture[str]) -> None:
    with Path("job.yaml").open("a") as job:
        job.write("  seed: 0\n")  # without it, the AUC varies around that of the guide
    assert "Complete: 10 rounds" in run_console_block(0)

    variables = runpy.run_path("predict.py")
    assert capsys.readouterr().out == "deep\n"
    inputs = variables["encode"](variables["patients"], variables["names"])
    logits = variables["model"](inputs).detach().numpy()
    np.testing.assert_allclose(logits, compute_logits(variables["patients"]), atol=1e-5)

    patients = pd.read_csv("ny.csv")
    shallow, deep = compute_logits(patients).T
    auc = roc_auc_score(patients["pockets"] == "deep", deep - shallow)
    for text in (run_console_block(1), TRAINING.read_text("utf-8")):
        result = NEW_CLINIC.search(text)
        assert result is not None, text
        assert int(result["examples"]) == len(patients)
        assert float(result["auc"]) == pytest.approx(auc, abs=0.002)
    assert "returns NaN" not in Path("tested/silos/ny/client.log").read_text("utf-8"), "a healthy job has no notice"
