"""A straight line through a silo's rows. The sums are exact, so that every build of NumPy gives the same bits."""

import math
import time
from pathlib import Path

import numpy as np


def halves(folder, names):
    """Returns the training rows and the held-out ones, scaled if the job has a preparation."""
    reach(folder, "start")
    rows = np.loadtxt(Path(folder, "rows.csv"), delimiter=",", skiprows=1)
    if names.prepared_json:
        rows[:, 0] /= names.prepared["deviations"][0]
    return np.split(rows, 2)


def begin_round(folder, number):
    if Path(folder, "fails").exists():
        raise KeyError("stage")
    if Path(folder, "saves").exists():
        Path(f"round-{number}.txt").write_text(str(number))
    reach(folder, f"round-{number}")


def reach(folder, place):
    """Opens the file by which a test can hold this silo back, or waits while another one exists."""
    if Path(folder, place).exists():
        Path(folder, place).read_bytes()
    while Path(folder, f"..hold-{place}").exists():
        time.sleep(0.1)


def errors(line, rows):
    return line[0] * rows[:, 0] + line[1] - rows[:, 1]


def step(line, velocity, rows, rate):
    error = errors(line, rows)
    velocity[:] = 0.5 * velocity + np.array([math.fsum(error * rows[:, 0]), math.fsum(error)]) / len(rows)
    line -= rate * velocity


def loss(line, rows):
    return math.fsum(errors(line, rows) ** 2) / len(rows)
