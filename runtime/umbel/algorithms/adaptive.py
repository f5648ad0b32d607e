"""FedAdagrad, FedYogi and FedAdam (Reddi 2020, arXiv 2003.00295).

m ← b1·m + (1 − b1)Δ and x += η·m/(√v + τ), where Δ is the mean update. v starts at τ²; the three differ in how it
changes.

The paper has no bias correction. With ``biasCorrection`` 1, η is multiplied in step t by √(1 − b2^t)/(1 − b1^t), as in
Adam (Kingma 2014, arXiv 1412.6980). This makes up for m and v beginning near zero.

The parameters and their defaults are in `umbel.manifest.strategies`.
"""

import math
from abc import abstractmethod
from collections.abc import Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.accumulator import BLOCK
from umbel.aggregation.strategy import Aggregate, Floats
from umbel.algorithms.stateful import Stateful

STEPS = "steps"  # the name of their number in the saved state


class Adaptive(Stateful):
    """Base class of the adaptive server optimizers.

    Keeps two float64 values for each trained component: the first and the second moment.
    """

    def __init__(self, parameters: Mapping[str, float], weighting: str = "Examples") -> None:
        super().__init__(parameters, weighting)
        self._square = np.empty(BLOCK)
        self.scratch = np.empty(BLOCK)
        self._steps = 0
        self._factor = self.rate

    def initial(self) -> dict[str, float]:
        return {"first": 0.0, "second": self.parameters["tau"] ** 2}

    def begin_step(self, aggregate: Aggregate, trained: int) -> None:
        super().begin_step(aggregate, trained)
        self._steps += 1
        self._factor = self.rate
        if self.parameters["biasCorrection"]:
            beta1 = self.parameters["beta1"]
            beta2 = self.parameters.get("beta2", 0.0)  # FedAdagrad has none
            self._factor *= math.sqrt(1 - beta2**self._steps) / (1 - beta1**self._steps)

    def state(self) -> dict[str, NDArray[Any]]:
        counted = {STEPS: np.array(self._steps)} if self.parameters["biasCorrection"] and self.arrays else {}
        return {**super().state(), **counted}

    def restore(self, state: Mapping[str, NDArray[Any]]) -> None:
        super().restore({name: array for name, array in state.items() if name != STEPS})
        self._steps = int(state[STEPS]) if STEPS in state else 0

    def step(self, aggregate: Aggregate, mean: Floats, where: slice) -> Floats:
        first = self.arrays["first"][where]
        second = self.arrays["second"][where]
        # All steps work in place, so that a block of a large model allocates nothing.
        square = np.multiply(mean, mean, out=self._square[: len(mean)])
        # m ← b1·m + (1 − b1)Δ
        first *= self.parameters["beta1"]
        mean *= 1 - self.parameters["beta1"]
        first += mean
        self.second_moment(second, square)
        # η·m/(√v + τ)
        np.sqrt(second, out=square)
        square += self.parameters["tau"]
        np.divide(first, square, out=mean)
        mean *= self._factor
        return mean

    @abstractmethod
    def second_moment(self, second: Floats, square: Floats) -> None:
        """Update ``second`` (v) in place. ``square`` is Δ² and may be overwritten."""


class FedAdagrad(Adaptive):
    """The server optimizer Adagrad: v ← v + Δ²."""

    def second_moment(self, second: Floats, square: Floats) -> None:
        second += square


class FedYogi(Adaptive):
    """The server optimizer Yogi: v ← v − (1 − b2)·Δ²·sign(v − Δ²)."""

    def second_moment(self, second: Floats, square: Floats) -> None:
        sign = np.subtract(second, square, out=self.scratch[: len(second)])
        np.sign(sign, out=sign)
        square *= 1 - self.parameters["beta2"]
        square *= sign
        second -= square


class FedAdam(Adaptive):
    """The server optimizer Adam: v ← b2·v + (1 − b2)·Δ²."""

    def second_moment(self, second: Floats, square: Floats) -> None:
        second *= self.parameters["beta2"]
        square *= 1 - self.parameters["beta2"]
        second += square
