"""Each row of the guide's table of libraries, as a job with one silo against the script's plain run."""

import os
import re
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from .study import Study, result

pytestmark = [pytest.mark.frameworks, pytest.mark.process]

# With the folder in .venv that has the library.
ROWS = {
    "TRL": ("trl", "with_trl.py", "{data}"),
    "accelerate": ("libraries", "with_accelerate.py", "{data}"),
    "Hydra": ("libraries", "with_hydra.py", "data={data}"),
    "LightningCLI": ("libraries", "with_lightning_cli.py", "fit", "--data.path", "{data}"),
    "timm": ("libraries", "with_timm.py", "{data}"),
}


def test_every_row_is_tried() -> None:
    page = (Path(__file__).parents[2] / "docs/reference/scripts.md").read_text("utf-8")
    section = page.partition("## With other libraries")[2].partition("\n## ")[0]
    assert re.findall(r"^\| (\w+) \|", section, re.MULTILINE) == ["library", *ROWS]


def use_library(name: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[str]:
    folder, *command = ROWS[name]
    monkeypatch.setenv("PYTHONPATH", f"{sys.prefix}/{folder}", prepend=os.pathsep)
    for variable, value in {"HF_HOME": tmp_path / "cache", "HF_HUB_OFFLINE": 1, "HF_HUB_DISABLE_TELEMETRY": 1}.items():
        monkeypatch.setenv(variable, str(value))
    return command


@pytest.mark.parametrize("library", ROWS)
def test_a_job_equals_the_plain_run(library: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    script, *args = use_library(library, monkeypatch, tmp_path)
    study = Study(tmp_path, [1])
    (tmp_path / "alone").mkdir()
    filled = [word.replace("{data}", str(study.data["silo-1"])) for word in args]
    subprocess.run([sys.executable, study.folder / script, *filled], cwd=tmp_path / "alone", check=True)
    plain = result(tmp_path / "alone")
    run = study.simulate(script, *args)
    assert (run.outcome, len(run.history)) == ("Complete", 2)
    assert run.history[-1]["loss"] == pytest.approx(plain["loss"], rel=1e-4)
    for name, array in run.model.items():
        np.testing.assert_allclose(array, plain[name], atol=1e-4, err_msg=name)


def test_silos_with_other_rows_save_the_same_ema(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    study = Study(tmp_path, [1, 2])
    run = study.simulate(*use_library("timm", monkeypatch, tmp_path))
    assert not np.array_equal(run.model["ema.head.weight"], run.model["model.head.weight"])
    for silo in study.data:
        saved = result(run.path / "silos" / silo)
        np.testing.assert_array_equal(saved["ema.head.weight"], run.model["ema.head.weight"])
