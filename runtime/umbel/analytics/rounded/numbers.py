"""How far each kind of number is rounded.

One of n persons moves an estimate by about 1/√n of its standard error. The step is three times that, so the difference
of two results mostly shows rounding. It is at least a tenth of the standard error, which costs an estimate nothing.
"""

import math
from typing import Any

import numpy as np

from umbel.analytics.grid import snapped
from umbel.analytics.headcount import PERSONS, ROWS
from umbel.analytics.models.student import critical_value, joint_critical_value, joint_p, two_sided_p
from umbel.analytics.suppression import Counts, masked, small

COUNT_STEP = 5
COUNT_SLACK = COUNT_STEP // 2  # how far rounding moves a count
COUNT_VARIANCE = (COUNT_STEP**2 - 1) / 12  # of that move
STEPS = (1, 1.5, 2, 3, 4, 5, 6, 8, 10)  # times a power of ten; few, so that a step says little about its data
DIGITS = 12  # more would show the error of floating point


def round_to_five(counts: Any) -> Any:
    return np.round(counts / COUNT_STEP).astype(np.int64) * COUNT_STEP


def rounded_counts(counts: Counts, min_count: int) -> Any:
    """Returns the rows of a `Headcount` as nested lists. None stands for few persons, and for rows that round to 0."""
    rows = round_to_five(counts[ROWS])
    return masked(np.asarray(rows), small(counts[PERSONS], min_count) | (rows == 0) & (counts[ROWS] > 0))


def step_above(minimum: float) -> float:
    """Returns the first round step that is at least ``minimum``, or 0 for 0."""
    if not minimum > 0:
        return 0.0
    power = 10.0 ** math.floor(math.log10(minimum))
    return next(snapped(factor * power, 2) for factor in (*STEPS, 15) if factor * power >= minimum)


def round_to_step(value: float, step: float) -> float:
    return snapped(round(value / step) * step if step else value, DIGITS) + 0.0  # never -0.0


def _as_published(persons: float) -> int:
    """Rounds a person count as for publication, since a step derived from the exact count would reveal it."""
    return max(1, COUNT_STEP * round(persons / COUNT_STEP))


def share_of_error(persons: float) -> float:
    """Returns the least step of an estimate that rests on this many persons, in standard errors."""
    return max(0.1, 3 / math.sqrt(_as_published(persons)))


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
    """Returns the rounding step for a standard error.

    A standard error is often 1 over the root of a count, so it is rounded as coarsely as that count.
    """
    return step_above(error * min(0.5, max(0.02, COUNT_STEP / 2 / _as_published(persons))))


def rounded_error(error: float, persons: float) -> float:
    return round_to_step(error, error_step(error, persons))


def rounded_z(z: float, critical: float, persons: float) -> tuple[float, float]:
    """Rounds a statistic whose standard error is 1. Returns it and its step.

    The steps divide the range from ``-critical`` to ``critical`` evenly, and a value moves to the middle of its step.
    So it stays on its side of the critical value. With round steps, a small trial's 5% test can be an 8% test.
    With 100 persons and 1.96, there are 13 steps of 0.30, so 1.9 becomes 1.81, and 2.0 becomes 2.11.
    """
    step = 2 * critical / math.floor(2 * critical / share_of_error(persons))
    middle = critical + (math.floor((z - critical) / step) + 0.5) * step
    return round(middle, DIGITS) + 0.0, step


def rounded_estimate(estimate: float, error: float, persons: float, freedom: int | None = None) -> dict[str, float]:
    """Returns a rounded coefficient with its standard error, step, test and interval. See `student` for ``freedom``."""
    step = 0.0
    if error_step(error, persons):  # a perfect fit has no error to round by
        error = rounded_error(error, persons)
        z, z_step = rounded_z(estimate / error, critical_value(freedom), persons)
        estimate = z * error
        step = z_step * error
    inference = wald(estimate, step, error, freedom)
    return {"estimate": snapped(estimate, DIGITS), "standardError": error, "step": step} | inference


def rounding_variance(step: Any) -> Any:
    """Returns the variance of an error that is uniform over one step."""
    return step**2 / 12


def wald(estimate: float, step: float, error: float, freedom: int | None = None) -> dict[str, float]:
    """Returns the test and the interval of an estimate that is rounded to ``step``."""
    error = math.sqrt(error**2 + rounding_variance(step))
    z = estimate / error if error else math.nan
    margin = critical_value(freedom) * error
    return {"z": z, "p": two_sided_p(z, freedom), "low": estimate - margin, "high": estimate + margin}


def rounded_test(
    test: dict[str, Any], persons: float, freedom: int | None = None, *, is_diagnostic: bool = False
) -> dict[str, Any]:
    """Rounds the root of a Wald statistic. A diagnostic is rounded up, so that its p never grows."""
    terms = test["degreesOfFreedom"]
    critical = math.sqrt(joint_critical_value(terms, freedom))
    root, step = rounded_z(math.sqrt(max(test["statistic"], 0)), critical, persons)
    highest = (root + step / 2) ** 2
    statistic = highest if is_diagnostic else root**2
    lowest = max(root - step / 2, 0) ** 2
    return test | {
        "statistic": statistic,
        "p": snapped(joint_p(statistic, terms, freedom), 8),
        "statisticAtLeast": round(lowest, DIGITS),
        "pAtLeast": snapped(joint_p(highest, terms, freedom), 8),
        "pAtMost": snapped(joint_p(lowest, terms, freedom), 8),
    }
