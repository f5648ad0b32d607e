"""The metrics that a job releases under DP-SGD, as functions of counts to which each silo has added noise.

A protected unit, an example or a person, has a weight of at most 1 in the counts of one metric. So it moves their
vector by at most 1, and each count gets the same noise. A silo sends each count divided by its number of units, as a
plain metric. The server's weighted mean of these is the pooled count, with or without secure aggregation.

    accuracy    the right answers
    precision   the true positives and the false positives
    recall      the true positives and the false negatives
    auc         the negatives and then the positives in each bin of the predicted probability, from the lowest bin up
    any other   a mean with a declared range: how far each value is above the lower end and below the upper one, as
                shares of the range. An example without a value adds to neither.
"""

import math
from collections.abc import Mapping, Sequence

import numpy as np
from numpy.typing import NDArray

ACCURACY = "accuracy"
PRECISION = "precision"
RECALL = "recall"
AUC = "auc"
_LOGITS = (0.25, 0.5, 0.75, 1, 1.5, 2, 2.5, 3, 4, 5, 6)  # each further bin adds noise
EDGES = 1 / (1 + np.exp([*reversed(_LOGITS), 0, *(-logit for logit in _LOGITS)]))  # of the bins, as probabilities
BINS = len(EDGES) + 1
SIZES = {ACCURACY: 1, PRECISION: 2, RECALL: 2, AUC: 2 * BINS}  # each metric's number of counts; a mean has 2
RANGE = (0, 1)

Floats = NDArray[np.float64]
Ranges = Mapping[str, Sequence[float]]


def counted(ranges: Ranges) -> dict[str, Sequence[float]]:
    """Returns the metrics that are released, with their ranges."""
    released: dict[str, Sequence[float]] = {}
    for name, (low, high) in ranges.items():
        # The metrics in SIZES are ratios of counts, and need the range 0 to 1. A mean may have any finite range.
        has_usable_range = (low, high) == RANGE if name in SIZES else 0 < high - low < math.inf
        if has_usable_range:
            released[name] = (low, high)
    return released


def size_of(metric: str) -> int:
    """Returns a metric's number of counts."""
    return SIZES.get(metric, 2)


def names_of(metric: str) -> list[str]:
    """Returns the names under which a silo sends a metric's counts. A job cannot declare a name with ``#``."""
    return [metric] if metric == ACCURACY else [f"{metric}#{index}" for index in range(size_of(metric))]


def sent_names(ranges: Ranges) -> list[str]:
    """Returns the job's metrics, with the names of the counts in place of each one that is released."""
    released = counted(ranges)
    names = []
    for metric in ranges:
        names += names_of(metric) if metric in released else [metric]
    return names


def value_of(metric: str, shares: Floats) -> float:
    """Returns a metric, as a share of its range, from its counts divided by the number of units. It is NaN if a
    denominator is not positive."""
    if metric == ACCURACY:
        return float(shares[0])
    if metric != AUC:
        # TP / (TP + FP), or TP / (TP + FN). For a mean, a value of 2 in the range 1 to 5 has the counts 1/4 and 3/4.
        return float(shares[0] / shares.sum()) if shares.sum() > 0 else math.nan
    negatives, positives = shares.reshape(2, BINS)
    if min(negatives.sum(), positives.sum()) <= 0:
        return math.nan
    # The AUC is the chance that a positive outranks a negative. A pair within one bin is a tie, and counts half.
    outranked_negatives = np.cumsum(negatives) - negatives / 2
    return float(positives @ outranked_negatives / (positives.sum() * negatives.sum()))


def is_only_noise(metric: str, shares: Floats, noise: float) -> bool:
    """Returns whether the sum of a ratio's counts is within three standard deviations of zero.

    That is the expected result if no silo has counted anything.

    Args:
        noise: The standard deviation of each share.
    """
    return metric != ACCURACY and bool(shares.sum() < 3 * noise * math.sqrt(len(shares)))


def deviation_of(metric: str, shares: Floats, noise: float) -> float:
    """Returns the standard deviation of a metric if each share has that of ``noise``, by the delta method."""
    if metric == ACCURACY:
        return noise
    # The shares' noise is independent, so it is scaled by the norm of the gradient, here from finite differences.
    step = 1e-9
    value = value_of(metric, shares)
    gradient = [(value_of(metric, shares + step * direction) - value) / step for direction in np.eye(len(shares))]
    return noise * math.hypot(*gradient)
