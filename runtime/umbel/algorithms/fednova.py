"""FedNova (Wang 2020, arXiv 2007.07481): x += η τ_eff Σ p_k D_k/‖a_k‖₁.

‖a‖₁ = τ for SGD, [τ − ρ(1−ρ^τ)/(1−ρ)]/(1−ρ) with momentum ρ, [1 − (1−lr·μ)^τ]/(lr·μ) with a proximal term.

The paper leaves τ_eff free. By default it is 1/Σ(p_k/‖a_k‖₁), so that the coefficients of the updates sum to 1, and the
next model is a weighted mean of the silos' models.

With a ``cap``, τ_eff is the paper's own choice Σ p_k‖a_k‖₁. (Σ p_k τ_k, found in published code for the proximal case,
diverges.) The coefficients then sum to more than 1 if the silos are unequal, and the update of a silo that did very few
steps is multiplied by at most ``cap``. Its factor τ_eff/‖a_k‖₁ is needed before the round closes, so τ_eff is estimated
from the steps that earlier updates planned. In the first round, the steps that the silo itself planned are used.
"""

from collections.abc import Mapping
from typing import ClassVar

from umbel.aggregation.departures import STEP_CAP
from umbel.aggregation.strategy import Admission, Aggregate, Floats, RoundStart, StrategyError, UpdateFacts
from umbel.algorithms.fedavg import FedAvg
from umbel.manifest import strategies


class FedNova(FedAvg):
    """A strategy that scales each update by 1/‖a_k‖₁, which is at most 1, and multiplies the mean by τ_eff."""

    forces: ClassVar[Mapping[str, str]] = strategies.BUILT_IN["FedNova"].forces
    summed = ("length",)  # for the weighted mean of the lengths: the harmonic one, or with a cap the arithmetic one

    def __init__(self, parameters: Mapping[str, float], weighting: str = "Examples") -> None:
        super().__init__(parameters, weighting)
        self._planned = 0.0
        self._cap = self.parameters["cap"]
        if 0 < self._cap < 1:
            raise StrategyError(f"spec.strategy.parameters.cap: {self._cap:g} is less than 1; remove it, or raise it")
        where = "spec.strategy.parameters.mu"
        self._shrink = self.parameters["mu"] * self.parameters["clientLearningRate"]
        if self.parameters["mu"] and not 0 < self._shrink <= 1:
            remedy = "set clientLearningRate to the clients' learning rate, with mu × learning rate at most 1"
            raise StrategyError(f"{where}: the proximal term needs the clients' step size; {remedy}")
        if self.parameters["mu"] and self.parameters["momentum"]:
            raise StrategyError(f"{where}: is incompatible with momentum under FedNova; set one of them to 0")

    def configure(self, start: RoundStart) -> None:
        super().configure(start)
        self._planned = start.planned_steps

    def scale_bound(self) -> float:
        return self._largest_scale(self._planned)

    def _largest_scale(self, planned: float) -> float:
        """Returns the largest scale that the cap allows for this number of planned steps; 1 if it is unknown."""
        if not self._cap or planned < 1:
            return 1.0
        return min(1.0, self._cap / self.length(planned))

    def length(self, steps: float) -> float:
        """Returns ‖a‖₁ for a number of local steps; it is at least 1."""
        rho = self.parameters["momentum"]
        shrink = self._shrink
        if shrink:
            return float((1 - (1 - shrink) ** steps) / shrink)
        return float((steps - rho * (1 - rho**steps) / (1 - rho)) / (1 - rho))

    def admit(self, facts: UpdateFacts) -> Admission:
        if facts.steps_done < 1:
            raise StrategyError("FedNova needs the number of completed steps; count them with ctx.steps")
        length = self.length(facts.steps_done)
        scale = min(1 / length, self._largest_scale(self._planned or facts.steps_planned))
        weight = self.weight_of(facts)
        # Without a cap, τ_eff is the harmonic mean of the lengths. With one, it is their arithmetic mean.
        if not self._cap:
            return Admission(weight, scale, {"length": weight / length})
        return Admission(weight, scale, {"length": weight * length}, STEP_CAP if scale < 1 / length else "")

    def step(self, aggregate: Aggregate, mean: Floats, where: slice) -> Floats:
        if self._cap:
            mean *= self.rate * aggregate.sums["length"] / aggregate.weight
        else:
            mean *= self.rate * aggregate.weight / aggregate.sums["length"]
        return mean
