"""Clients for work on which no default was tuned: fine-tuning, a regression, and a network with BatchNorm.

They train as `networks.Network` does, and differ in their models and data. The rows are dealt to the silos at random.
"""

import functools
from dataclasses import dataclass
from typing import Any

import numpy as np
from networks import CLASSES, SILOS, Array, Network, Optimizer, Weights, load_images, score_classes, silo_number

import umbel

HIDDEN_LAYERS = ("first", "second", "third")
WIDTH = 96
NORM_MOMENTUM = 0.1  # these two are as in PyTorch's BatchNorm1d
NORM_EPSILON = 1e-5
PRETRAINING_STEPS = 1000


@functools.cache
def _deal_rows(count: int, seed: int, *, held_out: bool) -> list[Array]:
    """Returns each silo's rows for training, or the quarter that it holds out."""
    parts = np.array_split(np.random.default_rng(seed).permutation(count), SILOS)
    return [rows[: len(rows) // 4] if held_out else rows[len(rows) // 4 :] for rows in parts]


def _select_examples(inputs: Array, targets: Array, ctx: umbel.Context, held_out: bool) -> tuple[Array, Array]:
    rows = _deal_rows(len(targets), ctx.config["seed"], held_out=held_out)[silo_number(ctx)]
    return inputs[rows], targets[rows]


def _flatten(images: Array) -> Array:
    return images.reshape(len(images), -1).astype(np.float32)


def draw_weights(pixels: int, random: np.random.Generator) -> dict[str, Array]:
    weights = {}
    inputs = pixels
    for layer in (*HIDDEN_LAYERS, "head"):
        outputs = CLASSES if layer == "head" else WIDTH
        weights[f"{layer}.weight"] = random.normal(0, inputs**-0.5, (inputs, outputs)).astype(np.float32)
        weights[f"{layer}.bias"] = np.zeros(outputs, np.float32)
        inputs = outputs
    return weights


@dataclass
class _Activations:
    """What the backward pass needs of a hidden layer. The last two are None without BatchNorm."""

    inputs: Array
    normalized: Array | None = None
    deviation: Array | None = None


def _normalize(weights: Weights, layer: str, values: Array, *, training: bool) -> tuple[Array, Array]:
    """Returns the normalized values and their divisor. Training updates the running statistics in place."""
    mean = running_mean = weights[f"{layer}.running_mean"]
    variance = running_variance = weights[f"{layer}.running_var"]
    if training:
        mean = values.mean(axis=0)
        variance = values.var(axis=0)
        running_mean += NORM_MOMENTUM * (mean - running_mean)
        running_variance += NORM_MOMENTUM * (variance * len(values) / (len(values) - 1) - running_variance)
    deviation = np.sqrt(variance + NORM_EPSILON)
    return (values - mean) / deviation, deviation


def forward(weights: Weights, values: Array, *, training: bool) -> tuple[Array, dict[str, _Activations]]:
    """Returns the logarithms of the classes' probabilities, and the activations by layer."""
    activations = {}
    for layer in HIDDEN_LAYERS:
        saved = activations[layer] = _Activations(values)
        values = values @ weights[f"{layer}.weight"]
        if f"{layer}.scale" in weights:
            saved.normalized, saved.deviation = _normalize(weights, layer, values, training=training)
            values = saved.normalized * weights[f"{layer}.scale"]
        values = np.maximum(values + weights[f"{layer}.bias"], 0)
    activations["head"] = _Activations(values)
    logits = values @ weights["head.weight"] + weights["head.bias"]
    logits -= logits.max(axis=1, keepdims=True)
    return logits - np.log(np.exp(logits).sum(axis=1, keepdims=True)), activations


class DeepNetwork(Network):
    """An MLP with three hidden layers. Those with a scale among their weights have BatchNorm."""

    def compute_gradients(self, weights: Weights, inputs: Array, labels: Array, batch_size: int) -> dict[str, Array]:
        log_probabilities, activations = forward(weights, inputs, training=True)
        upstream = np.exp(log_probabilities)
        upstream[np.arange(len(labels)), labels] -= 1
        upstream /= batch_size
        gradients = {}
        for layer, saved in reversed(activations.items()):
            gradients[f"{layer}.bias"] = upstream.sum(axis=0)
            if saved.normalized is not None:
                gradients[f"{layer}.scale"] = (upstream * saved.normalized).sum(axis=0)
                # Each row also moves the batch's mean and variance.
                upstream -= (gradients[f"{layer}.bias"] + saved.normalized * gradients[f"{layer}.scale"]) / len(labels)
                upstream *= weights[f"{layer}.scale"] / saved.deviation
            gradients[f"{layer}.weight"] = saved.inputs.T @ upstream
            if layer != HIDDEN_LAYERS[0]:
                upstream = upstream @ weights[f"{layer}.weight"].T * (saved.inputs > 0)
        return gradients

    def compute_metrics(self, weights: Weights, inputs: Array, labels: Array) -> dict[str, float]:
        return score_classes(forward(weights, inputs, training=False)[0], labels)


class BatchNorm(DeepNetwork):
    def load_examples(self, ctx: umbel.Context, *, held_out: bool = False) -> tuple[Array, Array]:
        images, labels = _select_examples(*load_images(ctx.config["data"]), ctx, held_out)
        return _flatten(images), labels

    def initial(self, ctx: umbel.Context) -> dict[str, Any]:
        weights: dict[str, Any] = draw_weights(load_images(ctx.config["data"])[0][0].size, ctx.generator)
        for layer in HIDDEN_LAYERS:
            weights[f"{layer}.scale"] = np.ones(WIDTH, np.float32)
            weights[f"{layer}.running_mean"] = umbel.buffer(np.zeros(WIDTH, np.float32))
            weights[f"{layer}.running_var"] = umbel.buffer(np.ones(WIDTH, np.float32))
        return weights


@functools.cache
def pretrain(data: str, seed: int) -> dict[str, Array]:
    """Trains a network in one place, on every second image."""
    images, labels = load_images(data)
    inputs = _flatten(images[::2])
    labels = labels[::2]
    random = np.random.default_rng(seed)
    weights = draw_weights(inputs.shape[1], random)
    optimizers = {name: Optimizer("Adam") for name in weights}
    for rows in random.integers(len(labels), size=(PRETRAINING_STEPS, 48)):
        for name, gradient in DeepNetwork().compute_gradients(weights, inputs[rows], labels[rows], len(rows)).items():
            weights[name] -= 0.001 * optimizers[name].direction(gradient)
    return weights


class FineTuning(DeepNetwork):
    """The silos have the images that pretraining has not seen, shifted by a pixel as if by another scanner."""

    def load_examples(self, ctx: umbel.Context, *, held_out: bool = False) -> tuple[Array, Array]:
        images, labels = load_images(ctx.config["data"])
        images, labels = _select_examples(images[1::2], labels[1::2], ctx, held_out)
        return _flatten(np.roll(images, 1, axis=2)), labels

    def initial(self, ctx: umbel.Context) -> dict[str, Array]:
        return {name: array.copy() for name, array in pretrain(ctx.config["data"], ctx.config["seed"]).items()}


@functools.cache
def load_patients() -> tuple[Array, Array]:
    """Returns ten standardized measurements of 442 patients, and the progression of their diabetes, from 25 to 346."""
    from sklearn.datasets import load_diabetes  # by Efron, Hastie, Johnstone and Tibshirani

    features, progression = load_diabetes(return_X_y=True)
    return (features / features.std(axis=0)).astype(np.float32), progression.astype(np.float32)


class Regression(Network):
    """A linear model. In place of an accuracy it reports R², against the variance of all patients."""

    def load_examples(self, ctx: umbel.Context, *, held_out: bool = False) -> tuple[Array, Array]:
        return _select_examples(*load_patients(), ctx, held_out)

    def initial(self, ctx: umbel.Context) -> dict[str, Array]:
        # So a private head is an intercept for each silo.
        return {"slopes": np.zeros(load_patients()[0].shape[1], np.float32), "head.bias": np.zeros(1, np.float32)}

    def compute_gradients(self, weights: Weights, inputs: Array, labels: Array, batch_size: int) -> dict[str, Array]:
        upstream = 2 * (inputs @ weights["slopes"] + weights["head.bias"] - labels) / batch_size
        return {"slopes": upstream @ inputs, "head.bias": upstream.sum(keepdims=True)}

    def compute_metrics(self, weights: Weights, inputs: Array, labels: Array) -> dict[str, float]:
        loss = float(np.mean((inputs @ weights["slopes"] + weights["head.bias"] - labels) ** 2))
        return {"loss": loss, "accuracy": 1 - loss / float(load_patients()[1].var())}


batch_norm = BatchNorm()
fine_tuning = FineTuning()
regression = Regression()
