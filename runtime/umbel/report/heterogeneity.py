"""Measures how much the silos' estimates differ, for analyses and for the results of test silos."""

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray


class Heterogeneity(NamedTuple):
    """Cochran's Q, I², and DerSimonian and Laird's tau².

    Attributes:
        most_different: The index of the estimate without which Q is smallest.
    """

    q: float
    i_squared: float
    tau_squared: float
    most_different: int


def measure_heterogeneity(values: NDArray[np.float64], variances: NDArray[np.float64]) -> Heterogeneity:
    """Compares two or more estimates, whose variances are above 0."""

    def cochran_q(weights: NDArray[np.float64]) -> float:
        return float(weights @ (values - np.average(values, weights=weights)) ** 2) if np.ptp(values) else 0.0

    weights = 1 / variances
    leave_one_out = weights * (1 - np.eye(len(values)))  # line i has the weights without silo i
    statistic = cochran_q(weights)
    excess = max(0.0, statistic - (len(values) - 1))
    return Heterogeneity(
        q=statistic,
        i_squared=excess / statistic if excess else 0.0,
        # (Q - df) / (Σw - Σw² / Σw), in a form that subtracts nothing in the denominator.
        tau_squared=float(excess * weights.sum() / (weights @ leave_one_out.sum(axis=1))),
        most_different=int(np.argmin([cochran_q(line) for line in leave_one_out])),
    )
