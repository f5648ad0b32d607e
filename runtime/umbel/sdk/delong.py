"""Computes one silo's exact AUC, or the difference between two, with DeLong's variance."""

import numpy as np
from numpy.typing import NDArray

from umbel.sdk.metric_kinds.base import Floats


def estimate_auc(is_positive: NDArray[np.bool_], scores: Floats, minus: Floats | None) -> tuple[float, float]:
    """Returns the value and its variance. Each class needs two examples."""
    of_positives, of_negatives = _compute_placements(is_positive, scores)
    if minus is not None:
        other_positives, other_negatives = _compute_placements(is_positive, minus)
        of_positives -= other_positives
        of_negatives -= other_negatives
    variance = sum(placements.var(ddof=1) / len(placements) for placements in (of_positives, of_negatives))
    return float(of_positives.mean()), float(variance)


def _compute_placements(is_positive: NDArray[np.bool_], scores: Floats) -> tuple[Floats, Floats]:
    """Returns the share of the other class with a lower score, for each positive and each negative. Ties count half."""
    classes = scores[is_positive], scores[~is_positive]
    orders = [np.argsort(values) for values in classes]
    ranked = [values[order] for values, order in zip(classes, orders, strict=True)]
    # Searching for sorted values is several times faster, so the results are put back in order afterwards.
    for placements, order, own, other in zip(classes, orders, ranked, reversed(ranked), strict=True):
        placements[order] = (other.searchsorted(own, "left") + other.searchsorted(own, "right")) / (2 * len(other))
    return classes
