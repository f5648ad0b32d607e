"""Counts the pairs of Harrell's concordance index, and estimates their variance, in O(n log n).

An event is comparable with each row that has a later time, or is censored at the same time. The pair is concordant if
the event has the higher risk. Equal risks count half.
"""

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

Floats = NDArray[np.float64]
Integers = NDArray[np.intp]


class PairCounts(NamedTuple):
    """One silo's pairs. ``variance`` is that of ``concordant`` for this number of comparable pairs."""

    comparable: float
    concordant: float
    variance: float


def count_pairs(times: Floats, events: Floats, risks: Floats, weights: Floats) -> tuple[float, float]:
    """Returns the concordant and the comparable pairs, each with the product of its rows' weights."""
    order, is_event, outliving = _sort_by_survival(times, events)
    ranks = _rank(risks[order])
    weights = weights[order]
    concordant = _count_lower(ranks, ends=outliving, limits=ranks[is_event], weights=weights)
    return float(weights[is_event] @ concordant), float(weights[is_event] @ _accumulate(weights)[outliving])


def estimate_concordance(times: Floats, events: Floats, risks: Floats, minus: Floats | None) -> PairCounts:
    """Returns the pairs with their variance. The concordant pairs of ``minus`` are subtracted.

    The variance is the infinitesimal jackknife: the sum of squares of each row's concordant pairs less its expected
    ones. Like a sample variance, it is corrected for having estimated the index from few events.
    """
    order, is_event, outliving = _sort_by_survival(times, events)
    # The events that a row has outlived are the last ones in this order.
    outlived = len(outliving) - np.searchsorted(outliving, np.arange(len(times)), side="right")
    comparable = outlived.astype(np.float64)
    comparable[is_event] += outliving
    if not comparable.any():
        return PairCounts(0.0, 0.0, 0.0)

    def count_concordant(scores: Floats) -> Floats:
        ranks = _rank(scores[order])
        reversed_ranks = ranks.max() - ranks
        pairs = _count_lower(reversed_ranks[is_event][::-1], ends=outlived, limits=reversed_ranks)
        pairs[is_event] += _count_lower(ranks, ends=outliving, limits=ranks[is_event])
        return pairs

    concordant = count_concordant(risks) - (0 if minus is None else count_concordant(minus))
    independent_rows = min(np.count_nonzero(outliving), np.count_nonzero(outlived))
    if independent_rows > 1:
        index = float(concordant.sum() / comparable.sum())
        correction = float(independent_rows / (independent_rows - 1))
    else:  # One row is in every pair, and cannot deviate from its own index. Its deviation from chance is cautious.
        index = 0.5 if minus is None else 0.0
        correction = 1.0
    variance = correction * np.square(concordant - index * comparable).sum()
    return PairCounts(float(comparable.sum() / 2), float(concordant.sum() / 2), float(variance))


def _sort_by_survival(times: Floats, events: Floats) -> tuple[Integers, NDArray[np.bool_], Integers]:
    """Sorts the rows from the longest survival down, so that those which have outlived an event come first.

    Returns:
        The order, which of the sorted rows are events, and how many rows have outlived each of these.
    """
    keys = -(2 * _rank(times) + (events == 0))
    order = np.argsort(keys)
    keys = keys[order]
    is_event = events[order] != 0
    return order, is_event, np.searchsorted(keys, keys[is_event])


def _rank(values: Floats) -> Integers:
    return np.unique(values, return_inverse=True)[1]


def _accumulate(values: Floats | NDArray[np.bool_]) -> NDArray[np.float64 | np.intp]:
    """Returns the sum before each position, and then the total."""
    return np.append(0, values.cumsum())


def _count_lower(ranks: Integers, *, ends: Integers, limits: Integers, weights: Floats | None = None) -> Floats:
    """For each end and limit, counts or weighs the ``ranks[:end]`` that are below the limit. Equal ones count half.

    This is a wavelet matrix: bit by bit, each range narrows to the ranks that begin with the same bits as its limit.
    """
    ranges = np.stack([np.zeros_like(ends), ends])
    lower = np.zeros(len(ends))
    for bit in reversed(range(int(max(ranks.max(initial=0), limits.max(initial=0))).bit_length())):
        is_low = ranks & (1 << bit) == 0
        limit_is_high = limits & (1 << bit) != 0
        lows_before = _accumulate(is_low)[ranges]
        before_start, before_end = lows_before if weights is None else _accumulate(weights * is_low)[ranges]
        lower += limit_is_high * (before_end - before_start)
        # The low ranks move in front of the high ones, and each range follows those with its limit's bit.
        ranges = lows_before + limit_is_high * (np.count_nonzero(is_low) + ranges - 2 * lows_before)
        order = np.argsort(~is_low, kind="stable")
        ranks = ranks[order]
        weights = None if weights is None else weights[order]
    before_start, before_end = ranges if weights is None else _accumulate(weights)[ranges]
    return np.asarray(lower + (before_end - before_start) / 2, np.float64)
