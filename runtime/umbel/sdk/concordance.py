"""Counts the pairs of Harrell's concordance index, in O(n log n)."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

Floats = NDArray[np.float64]


def count_pairs(times: Floats, events: Floats, risks: Floats, weights: Floats) -> tuple[float, float]:
    """Returns the concordant and the comparable pairs, each with the product of its rows' weights.

    An event is comparable with each row that has a later time, or is censored at the same time. The pair is concordant
    if the event has the higher risk. Equal risks count half.
    """
    # From the longest survival down, so that the rows which have outlived an event form a range from 0.
    survival_ranks = 2 * np.unique(times, return_inverse=True)[1] + (events == 0)
    order = np.argsort(-survival_ranks)
    risk_ranks = np.unique(risks, return_inverse=True)[1]
    is_event = events != 0
    event_risks = risk_ranks[is_event]
    event_weights = weights[is_event]
    ends = np.searchsorted(-survival_ranks[order], -survival_ranks[is_event])
    ranges = np.stack([np.zeros_like(ends), ends])
    risk_ranks = risk_ranks[order]
    weights = weights[order]
    comparable = event_weights @ _sum_ranges(weights, ranges)

    # A wavelet matrix: bit by bit, each event's range narrows to the rows whose risk begins with the same bits.
    concordant = 0.0
    for bit in reversed(range(int(risk_ranks.max(initial=0)).bit_length())):
        is_low = (risk_ranks >> bit) & 1 == 0
        event_is_high = (event_risks >> bit) & 1 == 1
        concordant += (event_weights * event_is_high) @ _sum_ranges(weights * is_low, ranges)
        # The low rows move in front of the high ones, and each range follows those with its event's bit.
        lows_before = np.append(0, is_low.cumsum())[ranges]
        ranges = np.where(event_is_high, is_low.sum() + ranges - lows_before, lows_before)
        order = np.argsort(~is_low, kind="stable")
        risk_ranks = risk_ranks[order]
        weights = weights[order]
    tied = event_weights @ _sum_ranges(weights, ranges)
    return float(concordant + tied / 2), float(comparable)


def _sum_ranges(values: Floats, ranges: NDArray[np.intp]) -> Floats:
    """``ranges`` has the starts in its first line, and the ends in its second."""
    before_start, before_end = np.append(0, values.cumsum())[ranges]
    return np.asarray(before_end - before_start, np.float64)
