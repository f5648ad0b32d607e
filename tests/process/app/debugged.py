"""A client with a breakpoint that was left in its training."""

import numpy as np

import umbel
from umbel.tensors.layout import Array


class Debugged(umbel.Client):
    def initial(self, ctx: umbel.Context) -> dict[str, object]:
        return {"weight": np.zeros(4, np.float32)}

    def num_examples(self, ctx: umbel.Context) -> int:
        return 100

    def fit(self, parameters: dict[str, Array], ctx: umbel.Context) -> umbel.Update:
        answer = np.float32(6 * 7)
        if ctx.round == 1:
            breakpoint()
        return umbel.Update({"weight": parameters["weight"] + answer})

    def evaluate(self, parameters: dict[str, Array], ctx: umbel.Context) -> umbel.Evaluation:
        return umbel.Evaluation(50, {"loss": float(parameters["weight"][0])})


app = Debugged()
