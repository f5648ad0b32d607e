"""Reads a simulation's history, and has the settings that several tests vary."""

import json
from typing import Any

from umbel.runner.directory import RunDirectory


def history(of: RunDirectory) -> list[dict[str, Any]]:
    return [json.loads(line) for line in of.history.read_text().splitlines()]


SOMETIMES = """
import numpy as np
import umbel

class Sometimes(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(3, np.float32)}
    def num_examples(self, ctx):
        return 10
    def fit(self, parameters, ctx):
        if int(ctx.dataset.name.removeprefix("synthetic-")) % 4 == 0:
            raise RuntimeError("no data today")
        if ctx.config.get("stop"):
            raise KeyboardInterrupt
        parameters["w"] += 1
        return umbel.Update(parameters)
    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(5, {"accuracy": 1.0})
app = Sometimes()
"""

KEEPING = """
import numpy as np
import umbel

class Keeping(umbel.Client):
    def __init__(self):
        self.kept = []
    def initial(self, ctx):
        return {"w": np.zeros(1, np.float32)}
    def num_examples(self, ctx):
        self.kept.append(ctx.silo)
        assert set(self.kept) == {ctx.silo}
        return 10
    def fit(self, parameters, ctx):
        return umbel.Update({"w": parameters["w"] + self.num_examples(ctx)})
    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(self.num_examples(ctx), {"accuracy": 1.0})
app = Keeping()
"""
