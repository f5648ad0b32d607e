"""A hospital's patients and their metrics, for the scripts in this folder."""

import sys
import time
from pathlib import Path

import numpy as np

from umbel import metrics

FOLDER = Path(sys.argv[1])
rows = np.genfromtxt(FOLDER / "rows.csv", delimiter=",", names=True)
ill = rows["ill"] == 1


def wait_if_held(place):
    while (FOLDER / f"..hold-{place}").exists():
        time.sleep(0.05)


def to_risks(logits):
    return 1 / (1 + np.exp(-logits))


def measure(logits):
    """Returns a model's metrics. One covers only the patients with a lab value, and one is a mean over hospitals."""
    risks = to_risks(logits)
    has_lab = ~np.isnan(rows["lab"])
    return {
        "loss": float(np.mean(np.logaddexp(0, logits) - ill * logits)),
        "auc": metrics.auc(ill, risks),
        "auc_lab": metrics.auc(ill[has_lab], to_risks(logits + rows["lab"])[has_lab]),
        "recall": metrics.recall(ill, risks > 0.3),
        "mean_recall": float(np.mean(risks[ill] > 0.3)),
    }
