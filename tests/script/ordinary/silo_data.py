"""The rows of these scripts, and the place at which a test interrupts one."""

import os
import signal
import sys
from pathlib import Path

import numpy as np
import torch
from torch.utils.data import TensorDataset

FOLDER = Path(sys.argv[1])


def load_splits():
    """Returns the datasets for the training, the validation and the test."""
    rows = torch.tensor(np.loadtxt(FOLDER / "table.csv", delimiter=",", skiprows=1), dtype=torch.float32)
    train, held_out = rows.chunk(2)
    return [TensorDataset(part[:, :3], part[:, 3:]) for part in (train, *held_out.chunk(2))]


def die_if_marked(epoch):
    marker = FOLDER / f"..kill-{epoch}"  # the data digest skips such a name
    if marker.exists():
        marker.read_text()  # a test may hold the script here
        marker.unlink()
        os.kill(os.getpid(), signal.SIGKILL)
