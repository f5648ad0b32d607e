"""A study at five hospitals that compares two risk models and a yes-or-no rule. One model lacks some predictions."""

from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import statsmodels.api as sm
import yaml
from commands import umbel, umbel_notes
from manifests import job_manifest
from scipy.special import expit, logit
from sklearn.metrics import brier_score_loss, recall_score, roc_auc_score

from umbel import Run

HOSPITALS = {"a": -0.5, "b": 0, "c": 0.5, "d": 0.2, "e": -0.2}  # how far the true logit lies above the old model's
SCRIPT = """
import sys
import numpy as np
from umbel import metrics, script

rows = np.genfromtxt(sys.argv[1], delimiter=",", names=True)

def measure(metric, rows, scores):
    return metrics.by_subgroup(metric, rows["died"], scores, groups={"sex": np.where(rows["female"], "f", "m")})

known = rows[~np.isnan(rows["new"])]
script.report(
    len(rows),
    auc_old=measure(metrics.auc, rows, rows["old"]),
    auc_new=measure(metrics.auc, known, known["new"]),
    rule=measure(metrics.recall, rows, rows["old"] > 0.3),
    new_rule=measure(metrics.recall, known, known["new"] > 0.3),
)
"""


@pytest.fixture
def patients(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> pd.DataFrame:
    """Writes each hospital's table. The new model lacks the prediction for one patient of hospital a, who has died."""
    monkeypatch.chdir(tmp_path)
    Path("validate.py").write_text(SCRIPT)
    random = np.random.default_rng(0)
    tables = {}
    for hospital, shift in HOSPITALS.items():
        old, marker = random.normal(-1.2, 1, 500), random.normal(0, 0.7, 500)
        died = random.random(500) < expit(old + marker + shift)
        columns = {
            "died": 1 * died,
            "old": expit(old),
            "new": expit(old + marker),
            "female": random.integers(0, 2, 500),
        }
        tables[hospital] = pd.DataFrame(columns)
    tables["a"].loc[tables["a"].died.idxmax(), "new"] = np.nan
    for name, table in (tables | {"sample": tables["b"][:40]}).items():
        table.to_csv(f"{name}.csv", index=False)
    return pd.concat(tables, names=["hospital", "row"])


def run_study(**spec: Any) -> str:
    """Runs the job, exports its results into the folder ``results``, and returns the console's warnings."""
    spec |= {
        "app": {"script": "validate.py", "args": ["{data}"], "sample": "sample.csv"},
        "rounds": {"total": 0},
        "metrics": [{"name": name} for name in ("auc_old", "auc_new", "rule", "new_rule")],
        "silos": [{"name": name, "dataset": name, "role": "Evaluate"} for name in HOSPITALS],
    }
    spec["results"] = {"subgroups": {"sex": ["f", "m"]}, **spec.get("results", {})}
    Path("job.yaml").write_text(yaml.safe_dump(job_manifest("study", spec)))
    output = umbel_notes("run", "job.yaml", *(f"--data={name}={name}.csv" for name in HOSPITALS), "--out", "run")
    umbel("report", "run", "--export", "results")
    (warning,) = Run("Complete", "", Path("run")).warnings
    assert warning.startswith("no pooled value for auc_new, new_rule: ")
    return output


def test_nothing_that_is_published_gives_the_missing_patients_outcome(patients: pd.DataFrame) -> None:
    output = run_study(privacy={"secureAggregation": "Everyone"})
    estimates = pd.DataFrame(Run("Complete", "", Path("run")).estimates)
    values = estimates.query("statistic == 'value' and subgroup == ''").set_index("metric").value
    assert values["auc_old"] == pytest.approx(roc_auc_score(patients.died, patients.old), abs=0.001)
    assert values["rule"] == round(recall_score(patients.died, patients.old > 0.3), 3)
    assert "measure all metrics on the same examples" in " ".join(output.split())

    # The metrics that lack the patient have no numbers anywhere.
    assert set(estimates.metric) == {"auc_old", "rule"}
    files = [*Path("run").rglob("history.jsonl"), *Path("results").glob("*.csv")]
    assert [file.name for file in files if "new" in file.name + file.read_text("utf-8")] == []


def test_each_consenting_hospital_gets_its_calibration(patients: pd.DataFrame) -> None:
    run_study(results={"bySilo": True})
    table = pd.read_csv("results/estimates-by-silo.csv").set_index(["metric", "silo", "statistic"]).value
    for hospital, rows in patients.groupby("hospital"):
        for model in ("old", "new"):
            published = table.sort_index()[f"auc_{model}", hospital].drop("value").to_dict()
            if rows[model].isna().any():
                assert published == {}
                continue
            logits = logit(rows[model].to_numpy())
            offset = sm.GLM(rows.died.to_numpy(), np.ones(len(rows)), sm.families.Binomial(), offset=logits)
            expected = {
                "calibration_slope": sm.Logit(rows.died.to_numpy(), sm.add_constant(logits)).fit(disp=0).params[1],
                "calibration_intercept": offset.fit().params[0],
                "observed_expected": rows.died.sum() / rows[model].sum(),
                "brier": brier_score_loss(rows.died, rows[model]),
            }
            assert published == pytest.approx(expected, abs=0.001, rel=0.0055)  # three digits
    assert "auc_old: observed / expected by silo" in Path("run/report.html").read_text("utf-8")
    assert Path("results/forest-observed_expected-auc_old.svg").exists()
