"""The client of the demo's training job: softmax regression that predicts a penguin's species from a silo's table."""

import csv
import functools

import numpy as np

import umbel

SPECIES = ["Adelie", "Chinstrap", "Gentoo"]
FEATURES = ["bill_length_mm", "bill_depth_mm", "flipper_length_mm"]
CENTER, SCALE = [44, 17, 200], [5, 2, 14]  # the same in every silo


@functools.cache
def examples(path):
    """Returns the training rows and the held-out rows, which are every fourth one."""
    with open(path, newline="") as file:
        rows = [row for row in csv.DictReader(file) if all(row[name] for name in FEATURES)]
    x = (np.array([[float(row[name]) for name in FEATURES] for row in rows]) - CENTER) / SCALE
    y = np.array([SPECIES.index(row["species"]) for row in rows])
    held = np.arange(len(y)) % 4 == 0
    return (x[~held], y[~held]), (x[held], y[held])


def probabilities(parameters, x):
    odds = np.exp(x @ parameters["weight"] + parameters["bias"])
    return odds / odds.sum(axis=1, keepdims=True)


class Species(umbel.Client):
    def initial(self, ctx):
        return {"weight": np.zeros((len(FEATURES), len(SPECIES))), "bias": np.zeros(len(SPECIES))}

    def num_examples(self, ctx):
        (_, y), _ = examples(ctx.dataset.path)
        return len(y)

    def fit(self, parameters, ctx):
        (x, y), _ = examples(ctx.dataset.path)
        for batch in ctx.steps(np.array_split(ctx.generator.permutation(len(y)), 5)):
            error = probabilities(parameters, x[batch]) - np.eye(len(SPECIES))[y[batch]]
            parameters["weight"] -= ctx.config["learningRate"] * x[batch].T @ error / len(batch)
            parameters["bias"] -= ctx.config["learningRate"] * error.mean(axis=0)
        return umbel.Update(parameters)

    def evaluate(self, parameters, ctx):
        _, (x, y) = examples(ctx.dataset.path)
        predicted = probabilities(parameters, x)
        loss = -np.log(predicted[np.arange(len(y)), y]).mean()
        return umbel.Evaluation(len(y), {"loss": loss, "accuracy": (predicted.argmax(axis=1) == y).mean()})


app = Species()
