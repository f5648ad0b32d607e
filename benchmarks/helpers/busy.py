"""The client of `overheads.py`: a NumPy workload that takes as long as ``config`` says."""

from typing import Any

import numpy as np

import umbel


class Busy(umbel.Client):
    """``steps``: how often two matrices of ``size`` rows are multiplied."""

    def initial(self, ctx: umbel.Context) -> dict[str, Any]:
        return {"weight": np.zeros((60, 10), np.float32)}

    def num_examples(self, ctx: umbel.Context) -> int:
        return 50

    def fit(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Update:
        train(int(ctx.config["size"]), int(ctx.config["steps"]))
        parameters["weight"] += 0.01
        return umbel.Update(parameters)

    def evaluate(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Evaluation:
        return umbel.Evaluation(50, {})


def train(size: int, steps: int) -> None:
    matrix = np.full((size, size), 1 / size, np.float32)
    for _ in range(steps):
        matrix = matrix @ matrix


app = Busy()
