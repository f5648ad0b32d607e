"""The tutorial's steps on one machine run as they are written, and give what it says. tests/cluster/test_demo.py
runs its steps on a cluster."""

import json
import re
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import yaml

from .copy import shell
from .text import ROOT
from .tutorial import ANALYSIS, ON_ONE_MACHINE, accuracy, steps


@pytest.mark.process
def test_the_steps_on_one_machine(tmp_path: Path) -> None:
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    said = shell("".join(steps(ON_ONE_MACHINE)), tmp_path)
    assert (tmp_path / "runs/first/report.html").is_file()

    rows = pd.concat(map(pd.read_csv, (tmp_path / "tables").iterdir())).dropna(subset="body_mass_g")
    simulated, masked = map(float, re.findall(r"^Complete: 5 rounds.* accuracy ([\d.]+)", said, re.MULTILINE))
    assert simulated == pytest.approx(masked, abs=0.00051)  # a real run has three digits
    assert masked > 0.95
    assert yaml.safe_load((tmp_path / "runs/penguins/job.yaml").read_text())["spec"]["privacy"]["secureAggregation"]
    assert accuracy(tmp_path / "runs/penguins/model.safetensors", rows) > 0.96


@pytest.mark.process
def test_the_analysis_for_the_demo_finds_the_pooled_slope(tmp_path: Path) -> None:
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    (write_tables,) = (step for step in steps(ON_ONE_MACHINE) if "data.py" in step)
    save_manifest, _ = steps(ANALYSIS)
    shell(f"{write_tables}{save_manifest}umbel simulate birds.yaml $data --out runs/birds", tmp_path)

    rows = pd.concat(map(pd.read_csv, (tmp_path / "tables").iterdir())).dropna(subset="body_mass_g")
    slope, _ = np.polyfit(rows["flipper_length_mm"], rows["body_mass_g"], 1)
    _, regression = json.loads((tmp_path / "runs/birds/result.json").read_text())["steps"]
    found = regression["coefficients"][1]["estimate"]
    assert found == pytest.approx(slope, rel=0.006)
    assert f"finds {found:.0f} g" in ANALYSIS
    assert f"pooled rows give {slope:.1f}" in ANALYSIS
