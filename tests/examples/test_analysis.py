"""The analyses of the examples run from their files to a report."""

import json
import sys
from pathlib import Path

import pytest
import statsmodels.formula.api as smf
from analyses import penguins
from example_jobs.running import EXAMPLES, execute, umbel

pytestmark = pytest.mark.process


def steps_of(command: str, job: str, table: str, folder: Path) -> list[dict]:
    assert execute([sys.executable, EXAMPLES / "analysis/data.py", table, folder], folder) == (0, "")
    data = [f"--data={name}={folder}/{number}.csv" for number, name in enumerate(("one", "two", "three"), 1)]
    code, said = umbel(command, EXAMPLES / "analysis" / job, *data, "--out", folder / "run")
    assert code == 0, said
    assert "Rows were counted" in " ".join(said.split())
    assert "Rows were counted" in (folder / "run/report.html").read_text("utf-8")
    return json.loads((folder / "run/result.json").read_text("utf-8"))["steps"]


@pytest.mark.essential
def test_the_penguins_give_the_pooled_regression(tmp_path: Path) -> None:
    described, linear, _ = steps_of("run", "job.yaml", "penguins", tmp_path)
    expected = smf.ols("body_mass_g ~ flipper_length_mm + species + sex + C(year)", penguins()).fit().params
    assert (described["silos"], described["rows"]) == (3, 345)
    assert linear["coefficients"][0]["estimate"] == pytest.approx(expected["flipper_length_mm"], abs=0.5)
    assert all("mean" in group for column in described["columns"] for group in column["groups"])


def test_trees_tell_a_penguins_sex(tmp_path: Path) -> None:
    [trees] = steps_of("simulate", "trees.yaml", "penguins", tmp_path)
    assert trees["auc"]["heldOut"] > 0.8


def test_women_with_lung_cancer_live_longer(tmp_path: Path) -> None:
    _, survival = steps_of("simulate", "survival.yaml", "lung", tmp_path)
    men, women = survival["curves"]
    assert men["median"] < women["median"]
    assert survival["cox"]["coefficients"][1]["high"] < 0
