"""The Kaplan-Meier estimate from summed counts, and the times at which it is given.

Counts have the shape (group, censored or event, moment), where moment m stands for the time m times the grid's unit.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from umbel.analytics.grid import round_step, snapped
from umbel.analytics.models.newton import NORMAL_95
from umbel.analytics.rows import Floats
from umbel.analytics.suppression import Counts

CENSORED = 0
EVENT = 1
DEFAULT_TIMES = 7  # at most
MEDIAN = ("median", "medianAtLeast", "medianLow", "medianHigh")
UNKNOWN = {"survival": None, "low": None, "high": None}


@dataclass(frozen=True, slots=True)
class TimeGrid:
    """The times of the counts, and those at which a curve may step.

    Rows are counted at the multiples of ``unit``, and a curve may step at every ``stride``-th of them. ``exact`` says
    that no time was rounded for this.
    """

    unit: float
    stride: int = 1
    exact: bool = False

    def time(self, moment: int) -> float:
        return snapped(moment * self.unit, 14)

    def steps(self, counts: Counts) -> list[int]:
        """Returns the moments of the grid that end an interval with some count."""
        return sorted({math.ceil(moment / self.stride) * self.stride for moment in np.flatnonzero(counts).tolist()})


def at_risk_of(counts: Counts) -> Counts:
    """Returns the number of rows whose time is each moment or a later one."""
    return np.cumsum(counts.sum(axis=-2)[..., ::-1], axis=-1)[..., ::-1]


def tabled_moments(counts: Counts, grid: TimeGrid, min_count: int) -> list[int]:
    """Returns the default moments of the table under the figure, with a fixed follow-up's end even off the grid."""
    ends = end_of_follow_up(counts, TimeGrid(grid.unit, stride=1, exact=grid.exact), min_count)
    return ending_with(ends, default_moments(counts, grid, min_count))


def default_moments(counts: Counts, grid: TimeGrid, min_count: int) -> range:
    """Returns evenly spaced moments, at round times if possible, for as long as some group has enough rows at risk."""
    last = int(np.count_nonzero((at_risk_of(counts)[:, 1:] >= min_count).any(axis=0))) - 1
    last = last // grid.stride
    interval = grid.time(grid.stride)
    if last < 1:
        return range(0)
    step = round_step(last * interval / DEFAULT_TIMES) / interval
    if not math.isclose(step, round(step)):  # no round time lies on the grid, so take a round number of intervals
        step = round_step(max(1, last / DEFAULT_TIMES))
    return range(round(step) * grid.stride, last * grid.stride + 1, round(step) * grid.stride)


def end_of_follow_up(counts: Counts, grid: TimeGrid, min_count: int) -> list[int]:
    """Returns the last moment of a fixed follow-up, if any: many rows are censored at it, and hardly any go on."""
    censored = counts[:, CENSORED].sum(axis=0)
    end = int(censored.argmax())
    is_fixed = censored[end] > max(1, censored.sum() / 4, 10 * counts[..., end + 1 :].sum())
    is_shown = grid.exact and end % grid.stride == 0 and (counts[:, CENSORED, end] >= min_count).any()
    return [end] if end and is_fixed and is_shown else []


def ending_with(ends: Sequence[int], spaced: range) -> list[int]:
    """Adds the end of the follow-up to evenly spaced moments, in place of those that would crowd it."""
    kept = [moment for moment in spaced if all(2 * abs(end - moment) > spaced.step for end in ends)]
    return sorted([*kept[: DEFAULT_TIMES - len(ends)], *ends])


def product_limit(events: Counts, at_risk: Counts) -> tuple[Floats, Floats]:
    """Returns the survival after each moment, and Greenwood's variance of its logarithm."""
    hazard: Floats = events / np.maximum(at_risk, 1)
    return np.cumprod(1 - hazard, dtype=np.float64), np.cumsum(hazard / np.maximum(at_risk - events, 1))


def band(survival: Floats, variance: Floats) -> tuple[Floats, Floats]:
    """Returns the 95% confidence limits, which are symmetric on the scale of log(-log(survival))."""
    logarithm = np.log(np.where((survival > 0) & (survival < 1), survival, 0.5))  # 0 and 1 are their own limits
    factor = np.exp(np.minimum(-NORMAL_95 * np.sqrt(variance) / logarithm, 100))
    return survival**factor, survival ** (1 / factor)
