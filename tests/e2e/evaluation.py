"""The journey of an evaluation job with masks and subgroups. It ends with estimates, and has no model to compare."""

from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pytest
from manifests import job_manifest
from scipy import stats
from sklearn.metrics import roc_auc_score

from umbel.report import records
from umbel.report.validation.estimates import list_estimates

from . import datasets
from .table import Object

APPS = {
    "script": {"script": "validation.py", "args": ["{data}"], "sample": "sample"},
    "client": {"client": "validation:app"},
    "counting": {"client": "validation:counting"},
}


def make_manifest(code: str, silos: Sequence[str], level: str = "Everyone") -> Object:
    spec = {
        "app": dict(APPS[code]),
        "rounds": {"total": 0},
        "preflight": False,  # some tests stage a failure in the evaluation itself
        "privacy": {"secureAggregation": level},
        "metrics": [{"name": "auc"}, {"name": "error"}],
        "results": {"subgroups": {"ward": ["left", "right"]}},
        "silos": [{"name": silo, "dataset": silo, "role": "Evaluate"} for silo in silos],
    }
    return job_manifest(f"validate-{code}-{silos[-1]}", spec)


def check_estimates(history: Path, silos: int = 4) -> None:
    """Compares the job's estimates with those on the pooled rows of the first ``silos``."""
    x, z = np.concatenate([datasets.rows_of(number) for number in range(silos)]).T
    (record,) = records.read(history)
    found = {(row.metric, row.subgroup): row for row in list_estimates(record) if row.statistic == "value"}
    for label, rows in {"": np.s_[:], "ward=left": np.s_[::2], "ward=right": np.s_[1::2]}.items():
        assert found["auc", label].value == pytest.approx(roc_auc_score(z[rows] > 1, x[rows]), abs=0.001)
        assert found["auc", label].examples == len(x[rows])
    error = found["error", ""]
    low, high = stats.ttest_1samp(abs(z - x), 0).confidence_interval()
    mean, half_width = float(f"{(low + high) / 2:.3g}"), float(f"{(high - low) / 2:.2g}")  # as they are published
    assert (error.low, error.high) == pytest.approx((mean - half_width, mean + half_width))
