"""A client that takes its settings apart, as code often does to pass them on. It records the settings it received."""

import json

import numpy as np

import umbel
from umbel.tensors.layout import Array


class Settled(umbel.Client):
    def initial(self, ctx: umbel.Context) -> dict[str, object]:
        return {"weight": np.zeros(ctx.config["layers"][0], np.float32)}

    def num_examples(self, ctx: umbel.Context) -> int:
        return 100

    def fit(self, parameters: dict[str, Array], ctx: umbel.Context) -> umbel.Update:
        assert ctx.state_dir is not None
        (ctx.state_dir / f"round-{ctx.round}.json").write_text(json.dumps(ctx.config))
        optimizer = ctx.config["optimizer"]
        assert optimizer.pop("name") == "sgd"
        return umbel.Update({"weight": parameters["weight"] + np.float32(optimizer["rate"])})

    def evaluate(self, parameters: dict[str, Array], ctx: umbel.Context) -> umbel.Evaluation:
        return umbel.Evaluation(50, {"loss": 1.0})


app = Settled()
