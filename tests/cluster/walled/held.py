"""A linear regression on rows that follow from the silo's name. A test can hold it in the middle of a round."""

import os
import time
from pathlib import Path

import numpy as np

import umbel

FEATURES, ROWS, HELD_ROUND = 200, 300, 2


def rows(ctx):
    generator = np.random.default_rng(list(ctx.silo.encode()))
    x = generator.normal(size=(ROWS, FEATURES))
    return x, (x * np.linspace(-1, 1, FEATURES)).sum(axis=1) + generator.normal(size=ROWS)


class Held(umbel.Client):
    """If the site sets GATE to a file's name, the client stays in `HELD_ROUND` until that file exists."""

    def initial(self, ctx):
        return {"weight": np.zeros(FEATURES)}

    def num_examples(self, ctx):
        return ROWS

    def fit(self, parameters, ctx):
        if ctx.round == HELD_ROUND and (gate := os.environ.get("GATE")):
            print("at the gate", flush=True)
            while not Path(gate).exists():
                time.sleep(0.1)
        x, y = rows(ctx)
        for batch in ctx.steps(np.array_split(ctx.generator.permutation(ROWS), 5)):
            error = (x[batch] * parameters["weight"]).sum(axis=1) - y[batch]
            parameters["weight"] -= ctx.config["learningRate"] * (x[batch] * error[:, None]).mean(axis=0)
        return umbel.Update(parameters)

    def evaluate(self, parameters, ctx):
        x, y = rows(ctx)
        return umbel.Evaluation(ROWS, {"loss": float((((x * parameters["weight"]).sum(axis=1) - y) ** 2).mean())})


app = Held()
