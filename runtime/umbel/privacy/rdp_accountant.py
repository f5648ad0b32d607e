"""Accounts for differential privacy by Rényi divergence (Mironov 2017, arXiv 1702.07476).

Costs at one order add up. An `Allowance` fixes the order before anything is spent, so that the sum also holds for
releases that were chosen after earlier results. The conversion to ε is that of Balle et al. 2020 (arXiv 1905.09982).

Gaussian noise with the multiplier z costs order / (2·z²). For example, ε = 1 at δ = 1e-6 allows one release with
z = 4.53, or four releases with z = 9.06 each.
"""

import math
from dataclasses import dataclass
from functools import lru_cache

# From 1.05 to 65,536. A large ε has its best order near 1, where the steps have to be fine.
ORDERS = (*(1 + n / 20 for n in range(1, 200)), *range(11, 64), *(round(2 ** (n / 4)) for n in range(24, 65)))
RESERVE = 0.1  # attempts that may be repeated, as a part of those that are planned; at least one
FOR_METRICS = 0.1  # the part of a job's budget that its metrics get, if it releases any


def epsilon_at(order: float, cost: float, delta: float) -> float:
    """Returns the ε of a Rényi cost at one order."""
    return max(0.0, cost + _conversion_term(order, delta)) if cost else 0.0


def _conversion_term(order: float, delta: float) -> float:
    """Returns what has to be added to a Rényi cost to get an ε."""
    return math.log1p(-1 / order) - math.log(delta * order) / (order - 1)


@lru_cache(maxsize=16)
def gaussian_epsilon(precision: float, delta: float) -> float:
    """Returns the ε of several releases with Gaussian noise, at the best order.

    Args:
        precision: The sum of 1/z² over the releases, where z is the noise's standard deviation divided by the
            sensitivity.
    """
    return min(epsilon_at(order, order * precision / 2, delta) for order in ORDERS)


@dataclass(frozen=True, slots=True)
class Allowance:
    """A Rényi ``cost`` that may be spent at an ``order``."""

    order: float
    cost: float

    @classmethod
    def of(cls, epsilon: float, delta: float) -> Allowance:
        """Returns the whole budget as a Rényi cost, at the order at which Gaussian noise can be smallest."""
        return max(
            (cls(order, epsilon - _conversion_term(order, delta)) for order in ORDERS),
            key=lambda allowance: allowance.precision,
        )

    @property
    def precision(self) -> float:
        """The sum of 1/z² that Gaussian releases may have."""
        return 2 * self.cost / self.order

    @property
    def noise_multiplier(self) -> float:
        """The z of one Gaussian release that spends it all."""
        return 1 / math.sqrt(self.precision)

    def part(self, share: float) -> Allowance:
        return Allowance(self.order, self.cost * share)

    def at(self, order: float) -> Allowance:
        """Returns what the same Gaussian noise costs at another order. Other mechanisms have to keep to both."""
        return Allowance(order, self.cost * order / self.order)


@dataclass(frozen=True, slots=True)
class BudgetPlan:
    """How a job divides its privacy budget among its attempts.

    Attributes:
        training: The share of one training attempt.
        evaluation: The share of one evaluation attempt.
        trainings: The maximum number of training attempts.
        evaluations: The maximum number of evaluation attempts.
    """

    training: float
    evaluation: float
    trainings: int
    evaluations: int

    @classmethod
    def of(cls, rounds: int, evaluations: int) -> BudgetPlan:
        """Returns the plan for so many rounds, and evaluations that release a metric.

        50 rounds and 5 evaluations get 55 attempts with 0.9 / 55 of the budget each, and 6 with 0.1 / 6 each.
        """
        if not evaluations:
            metrics_share = 0.0
        elif rounds:
            metrics_share = FOR_METRICS
        else:
            metrics_share = 1.0
        max_trainings = _add_reserve(rounds)
        max_evaluations = _add_reserve(evaluations)
        return cls(
            training=(1 - metrics_share) / max_trainings,
            evaluation=metrics_share / max_evaluations,
            trainings=max_trainings if rounds else 0,
            evaluations=max_evaluations if evaluations else 0,
        )


def _add_reserve(planned: int) -> int:
    return planned + max(1, math.ceil(RESERVE * planned))
