"""The work that all three systems do, and the stamps by which `versus.py` times them from outside.

Each client adds its own number to a random model, since Flower sends equal chunks only once. The first value starts at
zero, so it tells how many rounds were averaged correctly.
"""

import os
import time
from typing import Any

import numpy as np
from numpy.typing import NDArray

Model = dict[str, NDArray[Any]]
CLIENTS = range(1, 5)
ROUNDS = 100  # more than are measured: `versus.py` ends the run


def initial_model() -> Model:
    values = np.random.default_rng(0).standard_normal((10, int(os.environ["MEGABYTES"]) * 25_000), np.float32)
    values[0, 0] = 0
    return {f"layer{index}": row for index, row in enumerate(values)}


def train(model: Model, client: int) -> Model:
    with open(os.environ["STAMPS"], "a") as stamps:
        print(model["layer0"][0] / np.mean(CLIENTS), time.time(), file=stamps)
    return {name: array + np.float32(client) for name, array in model.items()}
