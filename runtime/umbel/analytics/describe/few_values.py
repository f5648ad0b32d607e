"""Finds the means that are counts in disguise.

If a column has two values, its mean says how many rows have each. If all but a few rows share one value, the mean is
the sum of those few. Such a mean is suppressed like the count that it stands for.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np

from umbel.analytics.describe.distribution import Distribution
from umbel.analytics.suppression import Mask, cross_table, hidden_in_line, small


def telling_means(distributions: Sequence[Distribution], mean: float, deviation: float, least: int) -> Mask:
    """Returns which means would reveal a few rows. ``distributions`` and the result have all rows first, and then each
    group. ``mean``, ``deviation``: of all rows."""
    rows = np.array([it.rows for it in distributions])
    apart = np.array([it.rows - it.between(*mode) if (mode := it.mode()) else 0 for it in distributions])
    hidden = small(apart, least) & (rows > 2 * apart)
    if mode := distributions[0].mode():
        sharing = np.array([it.between(*mode) for it in distributions])
        if _has_two_values(int(rows[0]), int(sharing[0]), mode, mean, deviation):
            table = cross_table(np.stack([sharing[1:], (rows - sharing)[1:]]), least)
            hidden |= [None in table.row_totals, *(None in it for it in zip(*table.cells, strict=True))]
        elif hidden[1:].any():
            hidden[1:] = hidden_in_line((rows - sharing)[1:], least, hidden[1:])
    return np.asarray(hidden | hidden[0])


def _has_two_values(rows: int, sharing: int, mode: tuple[float, float], mean: float, deviation: float) -> bool:
    """A value that so many rows share is furthest from the mean if all other rows share a second one (Cantelli)."""
    furthest = deviation * math.sqrt((rows - 1) / rows * (rows - sharing) / sharing)
    slack = 1e-9 * (abs(mean) + furthest)
    return sharing < rows and any(mode[0] - slack <= it < mode[1] for it in (mean - furthest, mean + furthest))
