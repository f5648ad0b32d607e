"""How far each kind of number is rounded.

One of n persons moves an estimate by about 1/√n of its standard error. The step is three times that, so the difference
of two results mostly shows rounding. It is at least a tenth of the standard error, which costs an estimate nothing.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import numpy as np
from scipy.special import chdtrc

from umbel.analytics.grid import snapped
from umbel.analytics.persons import PERSONS, ROWS
from umbel.analytics.suppression import Counts, masked, small

COUNT_STEP = 5
STEPS = (1, 1.5, 2, 3, 4, 5, 6, 8, 10)  # times a power of ten; few, so that a step says little about its data
DIGITS = 12  # more would show the error of floating point


def to_five(counts: Any) -> Any:
    return np.round(counts / COUNT_STEP).astype(np.int64) * COUNT_STEP


def rounded_counts(counts: Counts, least: int) -> Any:
    """Returns the rows of a `Headcount` as nested lists. None stands for few persons, and for rows that round to 0."""
    rows = to_five(counts[ROWS])
    return masked(np.asarray(rows), small(counts[PERSONS], least) | (rows == 0) & (counts[ROWS] > 0))


def step_above(least: float) -> float:
    """Returns the first round step that is at least ``least``, or 0 for 0."""
    if not least > 0:
        return 0.0
    power = 10.0 ** math.floor(math.log10(least))
    return next(snapped(factor * power, 2) for factor in (*STEPS, 15) if factor * power >= least)


def nearest(value: float, step: float) -> float:
    return snapped(round(value / step) * step if step else value, DIGITS) + 0.0  # never -0.0


def directed(value: float, step: float, rounding: Callable[[float], int]) -> float:
    """``rounding`` is `math.floor` or `math.ceil`."""
    return snapped(rounding(value / step) * step if step else value, DIGITS) + 0.0


def share_of_error(persons: float) -> float:
    """Returns the least step of an estimate that rests on this many persons, in standard errors."""
    return max(0.1, 3 / math.sqrt(persons))


def estimate_step(error: float, persons: float) -> float:
    return step_above(error * share_of_error(persons))


def mean_step(unit: float, second: float, fourth: float, floor: float) -> float:
    """Returns the step of a mean: a tenth of its standard error, or 2.5 times a person's influence, or ``floor``.

    ``second`` and ``fourth`` are sums of powers of how far each person moves the mean, in this ``unit``. The influence
    is an average in which large moves count more. For normal values the step is then 4.3 SD / n, and for a rare 1 among
    zeros it is 2.5 / n.
    """
    influence = math.sqrt(fourth / second) if second else 0
    return step_above(max(unit * math.sqrt(second) / 10, unit * 2.5 * influence, floor))


def is_dominated(second: float, fourth: float) -> bool:
    """Whether one person accounts for about 90% of a variance, which would then give that person's value."""
    return bool(second > 0 and fourth > 0.8 * second**2)


def error_step(error: float, persons: float) -> float:
    """A standard error is often 1 over the root of a count, so it is rounded as coarsely as that count."""
    return step_above(error * min(0.5, max(0.02, COUNT_STEP / 2 / persons)))


def rounded_error(error: float, persons: float) -> float:
    """Rounds up, so that no interval gets narrower."""
    return directed(error, error_step(error, persons), math.ceil)


def rounded_test(test: dict[str, Any], persons: float) -> dict[str, Any]:
    """Rounds the root of a chi-squared statistic, whose standard error is about 1. It rounds down, so p only grows."""
    root = directed(math.sqrt(max(test["statistic"], 0)), estimate_step(1, persons), math.floor)
    statistic = snapped(root**2, DIGITS)
    return test | {"statistic": statistic, "p": chdtrc(test["degreesOfFreedom"], statistic)}
