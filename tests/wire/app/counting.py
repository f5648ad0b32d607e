"""A client for devices, which have no names that mean anything: each adds 1."""

import numpy as np

import umbel
from umbel.tensors.layout import Array


class Counting(umbel.Client):
    def initial(self, ctx: umbel.Context) -> dict[str, Array]:
        return {"w": np.zeros(ctx.config.get("size", 4), np.float32)}

    def num_examples(self, ctx: umbel.Context) -> int:
        return 10

    def fit(self, parameters: dict[str, Array], ctx: umbel.Context) -> umbel.Update:
        return umbel.Update({"w": parameters["w"] + 1}, metrics={"loss": 1.0})

    def evaluate(self, parameters: dict[str, Array], ctx: umbel.Context) -> umbel.Evaluation:
        return umbel.Evaluation(10, {"loss": float(parameters["w"][0])})


app = Counting()
