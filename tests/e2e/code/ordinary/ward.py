"""A logistic regression of z > 1 on x, for the scripts in this folder. Odd rows are held out."""

import sys
import time
from pathlib import Path

import numpy as np

FOLDER = Path(sys.argv[1])


def load():
    rows = np.loadtxt(FOLDER / "rows.csv", delimiter=",", skiprows=1)
    x, y = np.column_stack([rows[:, 0], np.ones(len(rows))]), rows[:, 1] > 1
    return x[::2], y[::2], x[1::2], y[1::2]


def wait_if_held(place):
    while (FOLDER / f"..hold-{place}").exists():
        time.sleep(0.05)


def gradient(w, x, y):
    return x.T @ (1 / (1 + np.exp(-x @ w)) - y) / len(y)


def loss(w, x, y):
    return np.mean(np.logaddexp(0, x @ w) - y * (x @ w))
