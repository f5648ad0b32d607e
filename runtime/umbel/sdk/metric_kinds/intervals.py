"""The 95 % confidence intervals that several kinds of metrics share. A server has no SciPy."""

import functools
import math
from collections.abc import Sequence

import numpy as np

CONFIDENCE = 0.95
Z = 1.959963984540054
DECIMALS = 3  # of a published limit, except for a mean
MAX_EXACT_DEGREES = 2000  # above this, two correction terms give the t quantile to nine digits

Interval = tuple[float, float]


def round_to_two_digits(number: float) -> float:
    """Rounds to two significant digits."""
    rounded = float(f"{number:.2g}")
    return rounded if math.isfinite(rounded) else number  # the largest floats would round to infinity


def locate_leading_digit(number: float) -> int:
    """Returns the decimal place of the first significant digit: 2 for 0.031, and -1 for 31."""
    # A difference such as 0.83 - 0.82 falls just short of 0.01, so a logarithm would be off by one.
    return -int(f"{number:.2e}".partition("e")[2])


def wilson(successes: float, trials: float, noise_variance: float = 0.0) -> Interval:
    """Returns the Wilson score interval of a proportion, whose successes may have noise.

    Its limits solve (successes − trials × p)² = Z² × (trials × p × (1 − p) + noise_variance).
    """
    center = successes + Z**2 / 2
    variance = successes * (trials - successes) / trials + noise_variance * (1 + Z**2 / trials)
    half_width = Z * math.sqrt(variance + Z**2 / 4)
    return max(0.0, (center - half_width) / (trials + Z**2)), min(1.0, (center + half_width) / (trials + Z**2))


def average_intervals(intervals: Sequence[Interval], weights: Sequence[float] | None = None) -> Interval:
    """Returns the mean of the classes' limits, which is wide enough for their mean however they are correlated."""
    low, high = np.average(intervals, axis=0, weights=weights)
    return float(low), float(high)


def t_half_width(count: int, squared_deviations: float) -> float:
    """Returns half the width of the t interval for the mean of at least two values."""
    return compute_t_quantile(count - 1) * math.sqrt(max(0.0, squared_deviations) / (count - 1) / count)


@functools.cache
def compute_t_quantile(degrees: int) -> float:
    """Returns the t for which Student's distribution has `CONFIDENCE` between -t and t."""
    if degrees > MAX_EXACT_DEGREES:
        return Z + (Z**3 + Z) / (4 * degrees) + (5 * Z**5 + 16 * Z**3 + 3 * Z) / (96 * degrees**2)
    low, high = 0.0, math.pi / 2
    while low < (angle := (low + high) / 2) < high:
        if _compute_t_coverage(angle, degrees) < CONFIDENCE:
            low = angle
        else:
            high = angle
    return math.sqrt(degrees) * math.tan(angle)


def _compute_t_coverage(angle: float, degrees: int) -> float:
    """Returns the probability of |t| < sqrt(degrees) × tan(angle), which is a finite series in the angle's cosine."""
    is_odd = degrees % 2
    term = math.cos(angle) if is_odd else 1.0
    series = 0.0
    for power in range(is_odd, degrees - 1, 2):
        series += term
        term *= math.cos(angle) ** 2 * (power + 1) / (power + 2)
    return (angle + math.sin(angle) * series) * 2 / math.pi if is_odd else math.sin(angle) * series
