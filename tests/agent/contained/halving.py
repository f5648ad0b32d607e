"""A client that needs only NumPy. Each round halves the distance to the number in its dataset."""

import time

import numpy as np

import umbel


class Halving(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(2, np.float32)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        print(f"halving in round {ctx.round}, as one of {ctx.world_size}")
        time.sleep(ctx.config.get("pause", 0))
        return umbel.Update({"w": (parameters["w"] + self._target(ctx)) / 2})

    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(20, {"loss": abs(float(parameters["w"][0]) - self._target(ctx))})

    def _target(self, ctx):
        return float((ctx.dataset.path / "rows.csv").read_text())


app = Halving()
