"""A study with spec.results.compareWith on code/risk.py, and its right results by NumPy, scikit-learn and SciPy."""

import json
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from manifests import job_manifest, silo_entries
from scipy import special, stats
from sklearn.metrics import brier_score_loss

SILOS = ("east", "north", "south", "west", "wharf")
APPS = {"client": {"client": "risk:app"}, "script": {"script": "risk.py", "args": ["{data}"], "sample": "risk.py"}}
BOTH: dict[str, Any] = {"results": {"compareWith": ["Alone", "Initial"]}, "evaluation": {"initial": True}}


def make_rows(silo: str) -> np.ndarray:
    """Returns 30 rows for the training, and then a number of held-out ones that differs between the silos."""
    generator = np.random.default_rng(list(silo.encode()))
    features = generator.normal(size=(generator.integers(110, 200), 8))
    return np.column_stack([generator.random(len(features)) < special.expit(features.sum(1) / 2), features])


def write_rows(folder: Path, rows: np.ndarray) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    np.savetxt(folder / "rows.csv", rows, delimiter=",")


def make_manifest(code: str = "client", names: Sequence[str] = SILOS, **changes: Any) -> dict[str, Any]:
    spec = {
        "app": dict(APPS[code]),
        "rounds": {"total": 3 if code == "client" else 10},
        "metrics": [{"name": "auc", "better": "Higher"}],
        "results": {"compareWith": ["Alone"]},
        "silos": silo_entries(names, "{silo}"),
    }
    return job_manifest("study", spec | changes)


def write_study(folder: Path, code: str = "client", names: Sequence[str] = SILOS, **changes: Any) -> Path:
    shutil.copy(Path(__file__).parent / "code/risk.py", folder)
    for silo in names:
        write_rows(folder / silo, make_rows(silo))
    (folder / "simulation.yaml").write_text(json.dumps({"data": {silo: silo for silo in names}}))
    (folder / "job.yaml").write_text(json.dumps(make_manifest(code, names, **changes)))
    return folder / "job.yaml"


def train(silos: Sequence[str], rounds: int = 3) -> np.ndarray:
    """With one step in a round, FedAvg is gradient descent on the pooled rows."""
    rows = np.concatenate([make_rows(silo)[:30] for silo in silos])
    weights = np.zeros(8)
    for _ in range(rounds):
        weights -= (special.expit(rows[:, 1:] @ weights) - rows[:, 0]) @ rows[:, 1:] / len(rows)
    return weights


def measure_loss(weights: np.ndarray, silo: str) -> float:
    rows = make_rows(silo)[30:]
    return float(brier_score_loss(rows[:, 0], special.expit(rows[:, 1:] @ weights)))


def expect_gain(
    baseline: str,
    metric: str,
    federated: Sequence[float],
    other: Sequence[float],
    within: float,
    *,
    blurred: bool = False,
) -> Any:
    """``blurred``: each difference may be off by 5 %. That moves an end of the interval by no more than the mean and
    the half width of such errors. Such a gain is also rounded to three digits."""
    low, high = stats.ttest_rel(federated, other).confidence_interval()
    differences = np.subtract(federated, other)
    if blurred:
        errors = 0.05 * abs(differences)
        count = len(errors)
        within += errors.mean() + stats.t.ppf(0.975, count - 1) * np.linalg.norm(errors) / np.sqrt(count * (count - 1))
        within += 0.005 * max(abs(low), abs(high))
    better = sum(differences < 0 if metric == "loss" else differences > 0)
    numbers = {"difference": differences.mean(), "low": low, "high": high}
    counts = {"silos": len(other), "better": better, "direction": "Lower" if metric == "loss" else "Higher"}
    return {"baseline": baseline, "metric": metric, **counts} | {
        name: pytest.approx(value, abs=within) for name, value in numbers.items()
    }


def measure_baseline(baseline: str, silo: str) -> float:
    rounds = {"Initial": [0], "Alone": [3], "BestAlone": [1, 2, 3]}[baseline]
    return min(measure_loss(train([silo], number), silo) for number in rounds)


def expect_loss_gain(baseline: str, silos: Sequence[str] = SILOS, *, blurred: bool = False) -> Any:
    federated = [measure_loss(train(silos), silo) for silo in silos]
    other = [measure_baseline(baseline, silo) for silo in silos]
    return expect_gain(baseline, "loss", federated, other, 1e-6, blurred=blurred)
