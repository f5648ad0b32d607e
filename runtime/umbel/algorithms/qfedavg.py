"""q-FedAvg (q-FFL, Li 2020, arXiv 1905.10497): silos with a high loss have more influence.

F_k is the loss of the received model in silo k. By default the step is the mean of the m updates, weighted by
w_k = F_k^q, times (Σw_k)²/(m Σw_k²). That factor is 1 for equal weights, and 1/m if one silo has all the weight.
Without it, the model would jump from one badly served silo to the next. Silos are sampled in proportion to their
examples, so these do not count again.

With a ``clientLearningRate`` lr, the step is the paper's. It has the same direction: with L = 1/lr and g_k = L(x −
x_k), Δ_k = F_k^q g_k, h_k = q F_k^(q−1)‖g_k‖² + L F_k^q, and x −= η ΣΔ_k / Σh_k. That L suits a single local step.
After many, ‖g_k‖² dominates h_k, and the model hardly moves.

Every F is divided by a reference F₀ that is fixed when the round opens. This does not change the step: r = min(F/F₀,
16) + 10⁻¹⁰, h_k = (q/F₀) r^(q−1)‖g_k‖² + L r^q, all over F₀^q. Without it, L·F^q would be too large for the exact sum.
For the same reason r^q stays within 2¹⁶: above q = 4 the cap of F/F₀ is 2^(16/q).
"""

import math
from collections.abc import Mapping
from typing import Any, ClassVar

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.departures import LOSS_CAP
from umbel.aggregation.strategy import Admission, Aggregate, Floats, RoundStart, Strategy, StrategyError, UpdateFacts
from umbel.manifest import strategies

CAP = 16.0
LARGEST = 2.0**16  # the bound for r^q
FLOOR = 1e-10
TRAINING_LOSS = "training_loss"


class QFedAvg(Strategy):
    """The strategy q-FedAvg. Its reference is the previous round's mean loss, and 1 in the first round."""

    scalars: ClassVar[frozenset[str]] = frozenset({TRAINING_LOSS})
    forces: ClassVar[Mapping[str, str]] = strategies.BUILT_IN["q-FedAvg"].forces
    summed: tuple[str, ...] = ("curvature", "relative")

    def __init__(self, parameters: Mapping[str, float], weighting: str = "Uniform") -> None:
        super().__init__(parameters, weighting)
        self._q = self.parameters["q"]
        self._cap = min(CAP, LARGEST ** (1 / max(self._q, 1.0)))
        self._client_rate = self.parameters["clientLearningRate"]
        self._lipschitz = 1 / self._client_rate if self._client_rate else 1.0
        if not self._client_rate:
            self.summed = (*self.summed, "squares")
        self._reference = 1.0
        self._members = 1.0
        self._factor = 0.0

    def configure(self, start: RoundStart) -> None:
        self._members = float(start.members)

    def weight_bound(self) -> float:
        return self._members

    def scale_bound(self) -> float:
        return math.pow(self._cap + FLOOR, self._q)

    def admit(self, facts: UpdateFacts) -> Admission:
        loss = facts.scalars.get(TRAINING_LOSS, math.nan)
        if not 0 <= loss < math.inf:
            raise StrategyError("q-FedAvg needs a finite, non-negative training loss")
        # In the terms above, `relative` is r, `scale` is r^q, and the curvature is h_k.
        relative = min(loss / self._reference, self._cap)
        scale = math.pow(relative + FLOOR, self._q)
        sums = {"curvature": self._lipschitz * scale, "relative": relative}
        if self._client_rate:
            steepness = self._q / self._reference * math.pow(relative + FLOOR, self._q - 1)
            sums["curvature"] += steepness * (self._lipschitz * facts.norm) ** 2
        else:
            sums["squares"] = scale**2
        departure = LOSS_CAP if self._q and loss / self._reference > self._cap else ""
        return Admission(weight=1.0, scale=scale, sums=sums, departure=departure)

    def begin_step(self, aggregate: Aggregate, trained: int) -> None:
        rate = self.parameters["serverLearningRate"]
        # The factor applies to the mean of the m scaled updates.
        if self._client_rate:  # ΣΔ_k / Σh_k
            self._factor = rate * self._lipschitz * aggregate.members / aggregate.sums["curvature"]
        else:  # L is 1, so the curvatures are the weights, and m / Σw · (Σw)² / (m Σw²) is Σw / Σw²
            self._factor = rate * aggregate.sums["curvature"] / aggregate.sums["squares"]
        # The mean of the capped losses: otherwise one silo's absurd loss would make all others negligible.
        mean = aggregate.sums["relative"] / aggregate.members
        self._reference = max(self._reference * mean, FLOOR)

    def step(self, aggregate: Aggregate, mean: Floats, where: slice) -> Floats:
        mean *= self._factor
        return mean

    def state(self) -> dict[str, NDArray[Any]]:
        return {"reference": np.array(self._reference)}

    def restore(self, state: Mapping[str, NDArray[Any]]) -> None:
        self._reference = float(state["reference"]) if state else 1.0
