"""Clients whose gradients are sparse: they guess the topic of a text from the words in it, and most words are rare.

Word j of the vocabulary occurs with a probability in proportion to 1/(j + 10). A topic makes some of the words ten
times as frequent. Each client writes about a few topics only. Its texts are made from the seed and its number.
"""

from functools import cache
from typing import Any

import numpy as np
from softmax import softmax

import umbel

WORDS, TOPICS, LENGTH = 2000, 20, 20
TEXTS, HELD_OUT = 40, 20


@cache
def chances(seed: int) -> Any:
    """Returns in which proportion the words occur, with one row for each topic."""
    liked = np.random.default_rng(seed).random((TOPICS, WORDS)) < 0.1
    return np.where(liked, 10, 1) / (np.arange(WORDS) + 10)


@cache
def texts(seed: int, client: int) -> Any:
    """Returns which words each text has, as 0 or 1, and the texts' topics."""
    generator = np.random.default_rng([seed, client])
    topics = generator.choice(generator.choice(TOPICS, 4, replace=False), TEXTS + HELD_OUT)
    waits = generator.standard_exponential((len(topics), WORDS)) / chances(seed)[topics]
    return (waits <= np.sort(waits, axis=1)[:, LENGTH - 1 : LENGTH]).astype(np.float32), topics


class Words(umbel.Client):
    def initial(self, ctx: Any) -> Any:
        return {"weight": np.zeros((WORDS, TOPICS), np.float32), "bias": np.zeros(TOPICS, np.float32)}

    def num_examples(self, ctx: Any) -> int:
        return TEXTS

    def fit(self, parameters: Any, ctx: Any) -> umbel.Update:
        x, y = (each[:TEXTS] for each in self._texts(ctx))
        for start in ctx.steps(range(0, TEXTS, 10)):
            batch = slice(start, start + 10)
            error = softmax(x[batch] @ parameters["weight"] + parameters["bias"])
            error[np.arange(10), y[batch]] -= 1
            parameters["weight"] -= ctx.config["rate"] / 10 * x[batch].T @ error
            parameters["bias"] -= ctx.config["rate"] / 10 * error.sum(axis=0)
        return umbel.Update(parameters)

    def evaluate(self, parameters: Any, ctx: Any) -> umbel.Evaluation:
        x, y = (each[TEXTS:] for each in self._texts(ctx))
        found = softmax(x @ parameters["weight"] + parameters["bias"])
        loss = float(-np.log(found[np.arange(HELD_OUT), y] + 1e-9).mean())
        return umbel.Evaluation(HELD_OUT, {"loss": loss, "accuracy": float((found.argmax(axis=1) == y).mean())})

    def _texts(self, ctx: Any) -> Any:
        return texts(ctx.seed, int(ctx.dataset.name.partition("-")[2]))


app = Words()
