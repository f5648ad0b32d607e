"""Momentum at the server: m ← β m + Δ, where Δ is the mean update.

FedAvgM (Hsu 2019, arXiv 1909.06335) steps by η m, and DiLoCo (Douillard 2023, arXiv 2311.08105) by η (Δ + β m).
"""

import numpy as np

from umbel.aggregation.strategy import Aggregate, Floats
from umbel.algorithms.stateful import Stateful
from umbel.fused import loops


class FedAvgM(Stateful):
    """The strategy FedAvg with momentum at the server. It keeps one float64 value for each trained component."""

    def initial(self) -> dict[str, float]:
        return {"momentum": 0.0}

    def step(self, aggregate: Aggregate, mean: Floats, where: slice) -> Floats:
        momentum = self.arrays["momentum"][where]
        momentum *= self.parameters["momentum"]
        momentum += mean
        np.multiply(momentum, self.rate, out=mean)
        return mean


class DiLoCo(FedAvgM):
    """The strategy whose outer optimizer is SGD with Nesterov momentum."""

    def step(self, aggregate: Aggregate, mean: Floats, where: slice) -> Floats:
        momentum = self.arrays["momentum"][where]
        if loops.step_nesterov(mean, momentum, self.parameters["momentum"], self.rate):
            return mean
        momentum *= self.parameters["momentum"]
        momentum += mean
        mean += self.parameters["momentum"] * momentum
        mean *= self.rate
        return mean
