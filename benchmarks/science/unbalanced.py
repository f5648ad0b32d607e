"""Synthetic(1, 1) as in Li et al. 2020 (FedProx, arXiv 1812.06127), with softmax regression.

A client has from 50 to thousands of rows and trains whole epochs on them. The long trainings of the large clients drift
far from the global model, which is what the proximal term is for. The metrics are those of the training data.
"""

from functools import cache
from typing import Any

import numpy as np
from softmax import softmax

import umbel

FEATURES, CLASSES = 60, 10
FEWEST, MOST = 50, 6000  # rows of a client
BATCH, RATE = 10, 0.01


@cache
def dataset(seed: int, name: str) -> tuple[Any, Any]:
    """Returns the inputs, with a column of ones for the bias, and the one-hot labels."""
    random = np.random.default_rng([seed, int(name.rpartition("-")[2])])
    size = min(MOST, FEWEST + int(random.lognormal(4, 2)))
    model_shift, input_shift = random.normal(size=2)
    centre = random.normal(input_shift, 1, FEATURES)
    variances = np.arange(1, FEATURES + 1) ** -1.2
    inputs = np.ones((size, FEATURES + 1))
    inputs[:, :FEATURES] = random.normal(centre, np.sqrt(variances), (size, FEATURES))
    truth = random.normal(model_shift, 1, (FEATURES + 1, CLASSES))
    return inputs, np.eye(CLASSES)[np.argmax(inputs @ truth, axis=1)]


class Unbalanced(umbel.Client):
    def initial(self, ctx: umbel.Context) -> dict[str, Any]:
        return {"weight": np.zeros((FEATURES + 1, CLASSES))}

    def num_examples(self, ctx: umbel.Context) -> int:
        return len(dataset(ctx.seed, ctx.dataset.name)[0])

    def fit(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Update:
        inputs, labels = dataset(ctx.seed, ctx.dataset.name)
        order = ctx.generator.permutation(len(inputs))
        batches = [(inputs[rows], labels[rows]) for rows in np.split(order, range(BATCH, len(order), BATCH))]
        weight, proximal = parameters["weight"], umbel.Proximal(parameters, ctx)
        for x, y in ctx.steps(batches, epochs=ctx.config["epochs"]):
            gradient = x.T @ (softmax(x @ weight) - y) / len(x)
            weight -= RATE * (gradient + proximal.gradient("weight", weight))
        return umbel.Update(parameters)

    def evaluate(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Evaluation:
        inputs, labels = dataset(ctx.seed, ctx.dataset.name)
        predicted = softmax(inputs @ parameters["weight"])
        right = predicted.argmax(axis=1) == labels.argmax(axis=1)
        return umbel.Evaluation(len(inputs), {"loss": -np.log(predicted[labels > 0]).mean(), "accuracy": right.mean()})


app = Unbalanced()
