"""Finds percentiles and histograms from the numbers of values below edges."""

import math
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np

from umbel.analytics.grid import next_grid_point, spread_edges
from umbel.analytics.suppression import Counts, merge_small_bins, small

FIRST_BINS = 200  # of the first question
PARTS = 40  # into which a later question splits a bin
REACH = 5  # standard deviations from the mean; by Cantelli's inequality they hold percentiles 5 to 95


class Distribution:
    """What the server knows about the distribution of one column in one group: how many values lie below each edge.

    Bin i holds the values from ``edges[i]`` up to, but not including, ``edges[i + 1]``. A bin between two
    neighboring points of the grid counts as one value.
    """

    def __init__(self, rows: int, min_count: int, digits: int) -> None:
        self.rows = rows
        self._min_count = min_count
        self._digits = digits
        self._edges = np.array([-math.inf, math.inf])
        self._below = np.array([0, rows], np.int64)

    def learn(self, edges: Sequence[float], below: Counts) -> None:
        self._edges, first = np.unique(np.concatenate([self._edges, edges]), return_index=True)
        self._below = np.concatenate([self._below, below])[first]

    def first_edges(self, mean: float, deviation: float) -> Iterator[float]:
        reach = max(REACH * deviation, abs(mean) * 10.0 ** (2 - self._digits))
        yield from self._with_next_points(spread_edges(mean - reach, mean + reach, FIRST_BINS, self._digits))

    def finer_edges(self, percents: Sequence[float]) -> Iterator[float]:
        """Splits the bins that hold a percentile, but none with fewer than ``min_count`` rows."""
        for number in {number for percent in percents for number in self._bins(percent)}:
            low, high = self._edges[number : number + 2]
            if (
                self._has_enough_rows(number)
                and math.isfinite(high - low)
                and not self._is_one_value(number, number + 1)
            ):
                edges = self._with_next_points(spread_edges(low, high, PARTS, self._digits))
                yield from (edge for edge in edges if low < edge < high)

    def _with_next_points(self, edges: Sequence[float]) -> list[float]:
        """Adds the next grid point after each edge. So narrow a bin finds a value that many rows share at once."""
        return [point for edge in edges for point in (edge, next_grid_point(edge, self._digits))]

    def _bins(self, percent: float) -> tuple[int, int]:
        """Returns the bins of the two values between which the percentile lies."""
        rank = (self.rows - 1) * percent / 100
        first, last = np.searchsorted(self._below, [math.floor(rank), math.ceil(rank)], side="right") - 1
        return int(first), int(last)

    def percentile(self, percent: float) -> dict[str, Any]:
        """Returns an interval that holds the percentile and at least ``min_count`` rows, and an estimate within it.

        An end beyond which fewer than ``min_count`` rows lie is left open, unless that many rows share the value.
        If the median's bin [60, 61) has 4 rows and 11 are needed, it grows to a range like [59, 62).
        """
        start, last = self._bins(percent)
        stop = last + 1
        rank = (self.rows - 1) * percent / 100
        below = self._below
        min_count = self._min_count
        if below[stop] - below[start] >= min_count and self._is_one_value(start, stop):
            low, high = self._edges[[start, stop]]
            return {"percent": percent, "value": low, "low": low, "high": high}
        # Widen the interval by one bin at a time. Prefer the side that keeps enough rows beyond it, then the nearer.
        while below[stop] - below[start] < min_count:
            lower = int(np.searchsorted(below, below[start])) - 1  # the next edges that add rows
            upper = int(np.searchsorted(below, below[stop], side="right"))
            options = [(below[lower] < min_count, rank - below[lower], lower, stop)] if lower >= 0 else []
            if upper < len(below):
                options.append((self.rows - below[upper] < min_count, below[upper] - rank, start, upper))
            *_, start, stop = min(options)
        low, high = self._edges[[start, stop]]
        if below[start] < min_count and not self._has_enough_rows(start):
            low = -math.inf
        if self.rows - below[stop] < min_count and not self._has_enough_rows(stop - 1):
            high = math.inf
        # Interpolate, as if the rows were spread evenly over the interval.
        share = (rank + 0.5 - below[start]) / (below[stop] - below[start])
        value = _round_within(low + share * (high - low), low, high) if math.isfinite(high - low) else None
        return {"percent": percent, "value": value, "low": low, "high": high}

    def mode(self) -> tuple[float, float] | None:
        """Returns the bin of one step of the grid that has the most rows, if it has at least ``min_count``."""
        counts = np.diff(self._below)
        full_bins = np.flatnonzero(counts >= self._min_count).tolist()
        single_values = [number for number in full_bins if self._is_one_value(number, number + 1)]
        if not single_values:
            return None
        fullest = max(single_values, key=lambda number: counts[number])
        return float(self._edges[fullest]), float(self._edges[fullest + 1])

    def between(self, low: float, high: float) -> int:
        """Returns the number of rows between two edges that it has learnt."""
        return int(np.diff(self._below[np.searchsorted(self._edges, [low, high])])[0])

    def _is_one_value(self, start: int, stop: int) -> bool:
        return math.isfinite(self._edges[start]) and self._edges[stop] == next_grid_point(
            self._edges[start], self._digits
        )

    def _has_enough_rows(self, number: int) -> bool:
        return bool(self._below[number + 1] - self._below[number] >= self._min_count)

    def histogram_edges(self, bins: int) -> list[float]:
        """Returns edges that cover percentiles 5 to 95 with a margin, for at most ``bins`` bins with the open ones."""
        finite = self._edges[np.isfinite(self._edges)]
        low, high = self._edges[[self._bins(5)[0], self._bins(95)[1] + 1]].clip(finite[0], finite[-1])
        margin = (high - low) / 4
        return spread_edges(low - margin, high + margin, max(1, bins - 2), self._digits)[: bins - 1]

    def histogram(self, edges: Sequence[float], percents: Sequence[float], missing: int | None) -> list[dict[str, Any]]:
        """Returns the bins between ``edges``, all of which must have been passed to `learn`.

        A small bin at either end is left open, because its outer edge would bound an extreme value. ``missing`` is the
        number of missing values, if that is suppressed. The last bin is then suppressed too, and is made large enough
        to keep ``min_count`` rows with any other small number of missing values.
        """
        if missing is not None:
            edges = [edge for edge in edges if not self._meets_a_rank(edge, percents)]
        bounds = [-math.inf, *edges, math.inf]
        counts = np.diff(self._below[np.searchsorted(self._edges, bounds)])
        runs = merge_small_bins(counts, self._min_count)
        if missing is not None:
            while (
                len(runs) > 1
                and counts[runs[-1]].sum() + missing * small(missing, self._min_count) < 2 * self._min_count
            ):
                runs[-2:] = [range(runs[-2].start, runs[-1].stop)]
        bins: list[dict[str, Any]] = [
            {"low": bounds[run.start], "high": bounds[run.stop], "count": int(counts[run].sum())} for run in runs
        ]
        if small(counts[runs[0].start], self._min_count):
            bins[0]["low"] = -math.inf
        if small(counts[runs[-1].stop - 1], self._min_count):
            bins[-1]["high"] = math.inf
        if missing is not None:
            bins[-1]["count"] = None
        return bins

    def _meets_a_rank(self, edge: float, percents: Sequence[float]) -> bool:
        """Whether the rows below the edge, with a percentile's interval, would bound the suppressed number of values.

        If 50 values lie below the edge and the median does not, there are at least 101. In a group of 102 rows with
        a few missing values, exactly one is then missing.
        """
        below = self._below[np.searchsorted(self._edges, edge)]
        ranks = ((self.rows - 1) * percent / 100 for percent in percents)
        return any(below in (math.floor(rank), math.ceil(rank) + 1) for rank in ranks)


def _round_within(value: float, low: float, high: float) -> float:
    """Keeps the decimals that the interval supports."""
    digits = max(0, -math.floor(math.log10(high - low) + 1e-9))
    return float(min(max(round(value, digits), low), high))
