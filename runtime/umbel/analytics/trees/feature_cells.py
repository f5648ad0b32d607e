"""The server chooses the bins of a feature: about equally full, and none below the privacy threshold."""

import bisect
import itertools
import math
from dataclasses import dataclass, field

import numpy as np

from umbel.analytics.trees.cells import SIZES, parts_of, value_of
from umbel.analytics.trees.model import Integers


def _empty() -> Integers:
    return np.zeros(0, np.int64)


@dataclass
class FeatureCells:
    """The cells of the grid that hold values of one feature, in order.

    ``parents`` are the cells to divide at the next level.
    """

    bins: int
    min_examples: int
    starts: Integers = field(default_factory=_empty)
    sizes: Integers = field(default_factory=_empty)
    counts: Integers = field(default_factory=_empty)
    parents: Integers = field(default_factory=_empty)

    def refine(self, level: int, counts: Integers) -> None:
        """Takes the counts of ``level``, and chooses the fullest cells to divide next, but none below the threshold."""
        starts = parts_of(level, self.parents)[counts > 0]
        counts = counts[counts > 0]
        kept = ~np.isin(self.starts, self.parents)
        fullest = np.argsort(-counts, kind="stable")[: 2 * self.bins]
        self.parents = np.sort(starts[fullest[counts[fullest] >= self.min_examples]])
        starts = np.concatenate([self.starts[kept], starts])
        order = np.argsort(starts)
        self.starts = starts[order]
        self.sizes = np.concatenate([self.sizes[kept], np.full(len(counts), SIZES[level])])[order]
        self.counts = np.concatenate([self.counts[kept], counts])[order]

    @property
    def bounds(self) -> tuple[float, float]:
        return value_of(self.starts[0]), value_of(self.starts[-1] + self.sizes[-1])

    def edges(self) -> list[float]:
        """Returns the edges of the smallest bins of which at most ``bins`` hold all rows."""
        before = [0, *itertools.accumulate(self.counts.tolist())]
        sizes = range(self.min_examples, max(before[-1], self.min_examples) + 1)
        size = sizes[bisect.bisect_left(sizes, True, key=lambda size: len(self._cuts(before, size)) < self.bins)]
        # Any number in the gap between two cells separates the same rows.
        ends = self.starts + self.sizes
        edges = (_roundest(value_of(ends[cut - 1]), value_of(self.starts[cut])) for cut in self._cuts(before, size))
        return sorted(set(edges))

    def _cuts(self, before: list[int], size: int) -> list[int]:
        """Returns the cells at which bins of ``size`` rows begin. A cell of that size gets its own bin.

        Args:
            before: The number of rows before each cell.
        """
        cuts: list[int] = []
        start = 0
        while len(cuts) < self.bins:
            end = bisect.bisect_left(before, before[start] + size)
            if end >= len(before):
                break
            # Stop before a cell that fills a bin by itself, if that leaves enough rows in this one.
            if before[end] - before[end - 1] >= size and before[end - 1] - before[start] >= self.min_examples:
                end -= 1
            if before[-1] - before[end] < self.min_examples:  # the last bin would be too small
                break
            start = end
            cuts.append(start)
        return cuts


def _roundest(low: float, high: float) -> float:
    """Returns the float32 from ``low`` to ``high`` that has the fewest decimal digits."""
    middle = (low + high) / 2
    with np.errstate(over="ignore"):
        rounded = (float(np.float32(f"{middle:.{digits}g}")) for digits in range(1, 10))
        return next((edge for edge in rounded if low <= edge <= high and math.isfinite(edge)), high)
