"""Softmax regression on synthetic clients.

`fit` trains one client, in a real silo and in a simulation. The methods that end in ``_many`` are for simulations only:
they do the same for a batch of clients at once, which takes a small part of the time.
"""

from functools import cache

import numpy as np
from data import CLASSES, FEATURES, ROWS, Synthetic

import umbel


class Softmax(umbel.Client):
    def initial(self, ctx):
        return {"weight": np.zeros((FEATURES, CLASSES), np.float32), "bias": np.zeros(CLASSES, np.float32)}

    def num_examples(self, ctx):
        return int(source(ctx).examples(numbers([ctx.dataset.name]))[0])

    def fit(self, parameters, ctx):
        (x,), (y,) = source(ctx).training(numbers([ctx.dataset.name]), ctx.round)
        size, rate = ctx.config["batchSize"], ctx.config["learningRate"]
        batches = [slice(start, start + size) for start in range(0, ROWS, size)]
        proximal = umbel.Proximal(parameters, ctx)  # 0 unless the strategy adds something to the gradients
        for batch in ctx.steps(batches, epochs=ctx.config["epochs"]):
            error = softmax(x[batch] @ parameters["weight"] + parameters["bias"])
            error[np.arange(len(error)), y[batch]] -= 1
            for name, values in parameters.items():
                values -= rate * proximal.gradient(name, values)
            parameters["weight"] -= rate / len(error) * x[batch].T @ error
            parameters["bias"] -= rate / len(error) * error.sum(axis=0)
        return umbel.Update(parameters)

    def evaluate(self, parameters, ctx):
        (x,), (y,) = source(ctx).held_out(numbers([ctx.dataset.name]))
        found = softmax(x @ parameters["weight"] + parameters["bias"])
        loss = -np.log(found[np.arange(ROWS), y] + 1e-9).mean()
        return umbel.Evaluation(ROWS, {"loss": loss, "accuracy": (found.argmax(axis=1) == y).mean()})

    def training_loss(self, parameters, ctx):  # only q-FedAvg needs it
        (x,), (y,) = source(ctx).training(numbers([ctx.dataset.name]), ctx.round)
        found = softmax(x @ parameters["weight"] + parameters["bias"])
        return -np.log(found[np.arange(ROWS), y] + 1e-9).mean()

    # ---- the same for many clients at once: arrays have the clients as their first axis

    def num_examples_many(self, ctx):
        return source(ctx).examples(numbers(ctx.datasets))

    def fit_many(self, parameters, ctx):
        x, y = source(ctx).training(numbers(ctx.datasets), ctx.round)
        size, rate = ctx.config["batchSize"], ctx.config["learningRate"]
        targets = np.eye(CLASSES, dtype=np.float32)[y]
        batches = [slice(start, start + size) for start in range(0, ROWS, size)]
        proximal = umbel.Proximal(parameters, ctx)
        for batch, active in ctx.steps(batches, epochs=ctx.config["epochs"]):
            error = softmax(x[:, batch] @ parameters["weight"] + parameters["bias"][:, None])
            error -= targets[:, batch]
            for name, values in parameters.items() if proximal.active else ():
                values -= rate * active.reshape(-1, *[1] * (values.ndim - 1)) * proximal.gradient(name, values)
            error *= (rate / error.shape[1] * active)[:, None, None]
            parameters["weight"] -= x[:, batch].transpose(0, 2, 1) @ error
            parameters["bias"] -= error.sum(axis=1)
        return umbel.Updates(parameters)

    def evaluate_many(self, parameters, ctx):
        x, y = source(ctx).held_out(numbers(ctx.datasets))
        found = softmax(x @ parameters["weight"] + parameters["bias"][:, None])
        loss = -np.log(np.take_along_axis(found, y[..., None], axis=2) + 1e-9).mean(axis=(1, 2))
        return umbel.Evaluations(ROWS, {"loss": loss, "accuracy": (found.argmax(axis=2) == y).mean(axis=1)})


def source(ctx):
    return made(ctx.seed, ctx.config["alpha"], ctx.config["beta"], ctx.config["common"])


made = cache(Synthetic)  # one for all clients, real or virtual


def numbers(datasets):
    """``synthetic-17`` is the data of client 17."""
    return [int(name.removeprefix("synthetic-")) for name in datasets]


def softmax(scores):
    found = scores.reshape(-1, CLASSES).T.copy()  # NumPy is fast if the short axis comes first
    found -= found.max(axis=0)
    np.exp(found, out=found)
    found /= found.sum(axis=0)
    return found.T.reshape(scores.shape)


app = Softmax()
