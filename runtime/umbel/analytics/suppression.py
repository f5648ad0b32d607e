"""Decides which summed counts are not published: the small ones, and those from which a small one would follow.

A count is small if it is between 1 and ``min_count - 1``, where ``min_count`` is the job's `minExamples`. Hiding only
the small counts would not protect them, because a reader can subtract the other cells from a total. So further cells
are hidden, until each small count could have another value without contradicting anything that is published. The
reader is assumed to know the total of every table.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

Counts = NDArray[np.int64]
Mask = NDArray[np.bool_]


def small(counts: Any, min_count: int) -> Any:
    return (counts > 0) & (counts < min_count)


def suppress_if_small(count: Any, min_count: int) -> int | None:
    """Returns the count, or None if it is small. Use it only for a count that is not part of a published total."""
    return None if small(count, min_count) else int(count)


def masked(counts: Counts, hidden: Mask) -> Any:
    """Returns nested lists, with None for what is hidden."""
    return np.where(hidden, np.array(None), counts.astype(object)).tolist()


def suppress_in_line(counts: Counts, min_count: int, hidden: Mask | None = None) -> Mask:
    """Returns which counts of one row or column to hide.

    These are the small ones, and then the next smallest, until at least two are hidden and they add up to
    ``min_count``. Of 3, 20 and 50 with a minimum of 11, it hides 3 and 20.
    """
    hidden = small(counts, min_count) if hidden is None else hidden.copy()
    for cell in np.argsort(counts, kind="stable"):
        if not counts[hidden].any() or (np.count_nonzero(counts[hidden]) > 1 and counts[hidden].sum() >= min_count):
            break
        hidden[cell] |= counts[cell] > 0
    return hidden


def merge_small_bins(counts: Counts, min_count: int) -> list[range]:
    """Joins neighboring bins until each has no rows or at least ``min_count``. Leaves out empty ones at both ends."""
    filled = np.flatnonzero(counts)
    runs: list[range] = []
    start = filled[0]
    for stop in range(start + 1, filled[-1] + 2):
        if not small(counts[start:stop].sum(), min_count):
            runs.append(range(start, stop))
            start = stop
    # Too few rows at the end join the runs before them.
    while runs and small(counts[start:].sum(), min_count):
        start = runs.pop().start
    return [*runs, range(start, filled[-1] + 1)] if start <= filled[-1] else runs
