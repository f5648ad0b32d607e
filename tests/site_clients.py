"""Clients for jobs with test silos and results by silo, whose results can be worked out by hand."""

from typing import Any

import numpy as np

import umbel

MEANS = {"north": 2.0, "south": 4.0, "west": 12.0, "east": 1.0, "far": 0.0, "near": 2.0, "small": 6.0}


def scores_of(silo: str) -> tuple[Any, Any]:
    labels = np.arange(60) % 2
    return labels, 1 / (1 + np.exp(np.random.default_rng(int(MEANS[silo])).normal(-labels)))


class Mean(umbel.Client):
    """Each silo moves one number halfway to its own mean, so the model goes from 0 to 3, and then to 4.5."""

    def initial(self, ctx: umbel.Context) -> dict[str, Any]:
        return {"mean": np.zeros(1, np.float32)}

    def num_examples(self, ctx: umbel.Context) -> int:
        return int(ctx.config.get("held", 60)) if ctx.role == "Evaluate" else 20

    def fit(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Update:
        assert ctx.role == "Train"
        return umbel.Update({"mean": (parameters["mean"] + MEANS[ctx.silo]) / 2})

    def evaluate(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Evaluation:
        labels, scores = (values[: ctx.config.get("scored", 60)] for values in scores_of(ctx.silo))
        metrics = {
            "loss": abs(float(parameters["mean"][0]) - MEANS[ctx.silo]),
            "auc": umbel.metrics.auc(labels, scores),
        }
        return umbel.Evaluation(ctx.config.get("held", 60), metrics)


app = Mean()
