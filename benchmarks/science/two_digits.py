"""Clients that each have two of the ten handwritten digits, for a model with a shared body and a head."""

from functools import cache
from typing import Any

import numpy as np
from sklearn.datasets import load_digits
from softmax import softmax

import umbel

HIDDEN, CLIENTS = 32, 40


@cache
def split(seed: int) -> Any:
    images, labels = load_digits(return_X_y=True)
    parts = umbel.partition.shards(labels, parts=CLIENTS, per_part=2, seed=seed)
    return (images / 16).astype(np.float32), labels, parts


class TwoDigits(umbel.Client):
    def initial(self, ctx: Any) -> Any:
        draw = ctx.generator.standard_normal
        return {
            "body.weight": (draw((64, HIDDEN)) / 8).astype(np.float32),
            "body.bias": np.zeros(HIDDEN, np.float32),
            "head.weight": np.zeros((HIDDEN, 10), np.float32),
            "head.bias": np.zeros(10, np.float32),
        }

    def num_examples(self, ctx: Any) -> int:
        return len(self._part(ctx, held_out=False)[1])

    def fit(self, parameters: Any, ctx: Any) -> umbel.Update:
        x, y = self._part(ctx, held_out=False)
        order = ctx.generator.permutation(len(y))
        for start in ctx.steps(range(0, len(y), 8), epochs=2):
            rows = order[start : start + 8]
            hidden = np.maximum(x[rows] @ parameters["body.weight"] + parameters["body.bias"], 0)
            error = softmax(hidden @ parameters["head.weight"] + parameters["head.bias"])
            error[np.arange(len(rows)), y[rows]] -= 1
            error *= ctx.config["rate"] / len(rows)
            back = (error @ parameters["head.weight"].T) * (hidden > 0)
            parameters["head.weight"] -= hidden.T @ error
            parameters["head.bias"] -= error.sum(axis=0)
            parameters["body.weight"] -= x[rows].T @ back
            parameters["body.bias"] -= back.sum(axis=0)
        return umbel.Update(parameters)

    def evaluate(self, parameters: Any, ctx: Any) -> umbel.Evaluation:
        x, y = self._part(ctx, held_out=True)
        hidden = np.maximum(x @ parameters["body.weight"] + parameters["body.bias"], 0)
        found = softmax(hidden @ parameters["head.weight"] + parameters["head.bias"])
        loss = float(-np.log(found[np.arange(len(y)), y] + 1e-9).mean())
        return umbel.Evaluation(len(y), {"loss": loss, "accuracy": float((found.argmax(axis=1) == y).mean())})

    def _part(self, ctx: Any, *, held_out: bool) -> Any:
        """Returns the images and labels of the client. Every fourth is kept for the evaluation."""
        images, labels, parts = split(ctx.seed)
        rows = parts[int(ctx.dataset.name.partition("-")[2]) - 1]
        chosen = rows[(np.arange(len(rows)) % 4 == 0) == held_out]
        return images[chosen], labels[chosen]


app = TwoDigits()
