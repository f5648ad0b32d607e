"""The usual case, of which the tests of single invariants vary one setting."""

NUMPY = """
import numpy as np, umbel

class Quadratic(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(2), "variance": umbel.buffer(np.ones(1))}
    def num_examples(self, ctx):
        return ctx.config["examples"]
    def training_loss(self, parameters, ctx):
        return float(np.dot(ctx.config["curvature"], (parameters["w"] - ctx.config["center"]) ** 2) / 2)
    def fit(self, parameters, ctx):
        own, w, terms = ctx.config, parameters["w"], umbel.Proximal(parameters, ctx)
        for _ in ctx.steps(range(own["steps"])):
            w -= own["rate"] * (own["curvature"] * (w - own["center"]) + terms.gradient("w", w))
        parameters["variance"][:] = own["variance"]
        return umbel.Update(parameters)
    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(20, {"loss": self.training_loss(parameters, ctx)})

app = Quadratic()
"""
USUAL = {"center": 1.0, "curvature": [1.0, 1.0], "steps": 1, "examples": 40, "rate": 0.1, "variance": 1.0}
