"""A client that really learns: softmax regression on ten overlapping clouds of points, other ones in each silo."""

import time
import zlib

import numpy as np
from controlled import obey

import umbel
from umbel.tensors.layout import Array

CLASSES, FEATURES, EXAMPLES = 10, 32, 400
CENTERS = np.random.default_rng(0).normal(0, 0.5, (CLASSES, FEATURES))


def examples(name: str) -> tuple[Array, Array]:
    generator = np.random.default_rng(zlib.crc32(name.encode()))
    labels = generator.integers(CLASSES, size=EXAMPLES)
    return CENTERS[labels] + generator.standard_normal((EXAMPLES, FEATURES)), labels


def probabilities(weight: Array, inputs: Array) -> Array:
    scores = np.exp(inputs @ weight)
    return np.asarray(scores / scores.sum(axis=1, keepdims=True))


def loss(predicted: Array, labels: Array) -> float:
    return float(-np.log(predicted[np.arange(len(labels)), labels]).mean())


class Learning(umbel.Client):
    """The setting ``seconds`` makes a round last as long as one of a larger model."""

    def initial(self, ctx: umbel.Context) -> dict[str, object]:
        return {"weight": ctx.generator.normal(0, 0.2, (FEATURES, CLASSES)).astype(np.float32)}

    def num_examples(self, ctx: umbel.Context) -> int:
        return EXAMPLES

    def fit(self, parameters: dict[str, Array], ctx: umbel.Context) -> umbel.Update:
        obey("fit", ctx)
        time.sleep(float(ctx.config["seconds"]))
        inputs, labels = examples(f"{ctx.silo} trains")
        predicted = probabilities(parameters["weight"], inputs)
        parameters["weight"] -= (0.6 * inputs.T @ (predicted - np.eye(CLASSES)[labels]) / EXAMPLES).astype(np.float32)
        return umbel.Update(parameters, metrics={"loss": loss(predicted, labels)})

    def evaluate(self, parameters: dict[str, Array], ctx: umbel.Context) -> umbel.Evaluation:
        inputs, labels = examples(f"{ctx.silo} evaluates")
        predicted = probabilities(parameters["weight"], inputs)
        accuracy = float((predicted.argmax(axis=1) == labels).mean())
        return umbel.Evaluation(EXAMPLES, {"loss": loss(predicted, labels), "accuracy": accuracy})


app = Learning()
