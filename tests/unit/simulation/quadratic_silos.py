"""Silos with quadratic losses, whose descent can be worked out by hand."""

from typing import Any

from umbel.job import FederatedJob, Silo, Strategy

from .stage import example

RATE, ROUNDS = 0.3, 4
NAMES = "abcd"
CURVATURES, CENTRES = [0.5, 1.0, 1.5, 2.0], [-1.0, 3.0, 0.5, 2.0]
STEPS = {"app = Quadratic()": [1, 5, 3, 4], "app = Many()": [3, 3, 3, 3]}

QUADRATIC = f"""
import numpy as np
import umbel

WHAT = dict(zip("{NAMES}", zip({CURVATURES}, {CENTRES}, [1, 5, 3, 4])))

class Quadratic(umbel.Client):
    def initial(self, ctx):
        return {{"w": np.zeros(2)}}
    def num_examples(self, ctx):
        return 10
    def fit(self, parameters, ctx):
        curvature, centre, steps = WHAT[ctx.silo]
        terms = umbel.Proximal(parameters, ctx)
        for _ in ctx.steps(range(steps)):
            w = parameters["w"]
            w -= {RATE} * (curvature * (w - centre) + terms.gradient("w", w))
        return umbel.Update(parameters)
    def evaluate(self, parameters, ctx):
        curvature, centre, _ = WHAT[ctx.silo]
        return umbel.Evaluation(10, {{"loss": float(curvature * ((parameters["w"] - centre) ** 2).sum())}})

class Many(Quadratic):
    def num_examples_many(self, ctx):
        return np.full(len(ctx), 10)
    def fit_many(self, parameters, ctx):
        curvature, centre, _ = np.array([WHAT[silo] for silo in ctx.silos]).T[..., None]
        terms = umbel.Proximal(parameters, ctx)
        w = parameters["w"]
        for _, active in ctx.steps(range(3)):
            w -= active[:, None] * {RATE} * (curvature * (w - centre) + terms.gradient("w", w))
        return umbel.Updates(parameters)
    def evaluate_many(self, parameters, ctx):
        curvature, centre, _ = np.array([WHAT[silo] for silo in ctx.silos]).T[..., None]
        return umbel.Evaluations(10, {{"loss": (curvature * (parameters["w"] - centre) ** 2).sum(axis=1)}})

"""


def silos(strategy: Strategy, **spec: Any) -> FederatedJob:
    """Returns a job of four silos, which all take part in each round."""
    job = example(rounds={"total": ROUNDS, "updates": 4, "quorum": 4}, strategy=strategy, **spec)
    listed = tuple(Silo(name=name, dataset="d") for name in NAMES)
    return job.model_copy(update={"spec": job.spec.model_copy(update={"silos": listed})})


def descended(w: float, k: int, steps: int, correction: float = 0.0, pull: float = 0.0, towards: float = 0.0) -> float:
    """Returns where silo k gets from w. Its gradients have a constant correction, and a pull."""
    for _ in range(steps):
        w -= RATE * (CURVATURES[k] * (w - CENTRES[k]) + correction + pull * (w - towards))
    return w
