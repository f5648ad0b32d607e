"""The same softmax regression as in `softmax.c`, for silos that run Python."""

import numpy as np
from data import part

import umbel

HELD_OUT = 5  # every fifth example is never trained on


class Softmax(umbel.Client):
    def initial(self, ctx):
        return {"weight": np.zeros((64, 10), np.float32), "bias": np.zeros(10, np.float32)}

    def num_examples(self, ctx):
        return len(self.data(ctx)[0])

    def fit(self, parameters, ctx):
        images, digits, *_ = self.data(ctx)
        size = ctx.config["batchSize"]
        order = ctx.generator.permutation(len(images))
        proximal, losses = umbel.Proximal(parameters, ctx), []
        for batch in ctx.steps([order[i : i + size] for i in range(0, len(order), size)], epochs=ctx.config["epochs"]):
            chances, loss = predict(parameters, images[batch], digits[batch])
            chances[np.arange(len(batch)), digits[batch]] -= 1
            down = ctx.config["learningRate"] * chances / len(batch)
            for name, values in parameters.items():
                values -= ctx.config["learningRate"] * proximal.gradient(name, values)  # 0 without FedProx
            parameters["weight"] -= images[batch].T @ down
            parameters["bias"] -= down.sum(axis=0)
            losses.append(loss)
        return umbel.Update(parameters, metrics={"loss": float(np.mean(losses))})

    def evaluate(self, parameters, ctx):
        *_, images, digits = self.data(ctx)
        chances, loss = predict(parameters, images, digits)
        return umbel.Evaluation(len(digits), {"loss": loss, "accuracy": (chances.argmax(axis=1) == digits).mean()})

    def data(self, ctx):
        """(training images in 0…1, digits, held-out images, digits)."""
        table = part(ctx.dataset.name)
        images, digits = (table[:, :-1] / 16).astype(np.float32), table[:, -1]
        held = np.arange(len(table)) % HELD_OUT == 0
        return images[~held], digits[~held], images[held], digits[held]


def predict(parameters, images, digits):
    """The probability of each digit, and the mean loss."""
    scores = images @ parameters["weight"] + parameters["bias"]
    chances = np.exp(scores - scores.max(axis=1, keepdims=True))
    chances /= chances.sum(axis=1, keepdims=True)
    return chances, float(-np.log(chances[np.arange(len(digits)), digits]).mean())


app = Softmax()
