"""FedAvg with server momentum (Hsu 2019, arXiv 1909.06335): m ← β m + Δ; x += η m, where Δ is the mean update."""

from __future__ import annotations

import numpy as np

from umbel.aggregation.strategy import Aggregate, Floats
from umbel.algorithms.stateful import Stateful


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
