"""What is released of a pooled metric beside its value: a confidence interval, and counts for the report's figures.

No count in a figure lies between 0 and the privacy threshold ``least``. A ratio's numerator may, and follows from the
ratio and its interval.
"""

from __future__ import annotations

import math
from typing import Any

import numpy as np

from umbel.sdk import pooled
from umbel.sdk.pooled import CLASSES, Floats, Sums

Z = 1.959963984540054  # for 95 %
GROUPS = 20  # of scores, at most
MOST_CLASSES = 12  # in a confusion matrix, which every round's record carries


def details(kind: str, sums: Sums, least: int) -> dict[str, Any]:
    """Returns those of ``interval``, ``groups``, and ``classes`` with their ``matrix``, that the kind has."""
    if kind in pooled.FOUR_NUMBERS:
        return {}
    is_rare = has_rare_class(kind, sums, least)
    if pooled.BY_CLASS.fullmatch(kind):
        hits, tries = pooled.ratios(kind, sums)
        is_proportion = kind.startswith(("precision", "recall")) and len(hits) == 1 and tries[0] >= least
        if is_rare and not is_proportion:
            return _confusion(sums, least)
        limits = [_of_ratio(kind, *own) for own in zip(hits, tries, strict=True)]
        return {"interval": _averaged(limits)} | _confusion(sums, least)
    if is_rare:
        return {}
    ranks = [pooled.ranked(histogram)[1:] for histogram in pooled.histograms(kind, sums)]
    ranks = [(negatives, positives) for negatives, positives in ranks if positives.any()]
    weights = [positives.sum() for _, positives in ranks] if ":weighted:" in kind else None
    found: dict[str, Any] = {"interval": _averaged([_of_curve(kind, *own) for own in ranks], weights)}
    if kind in pooled.CURVES and ranks[0][0].any():
        found["groups"] = _groups(*pooled.ranked(sums), least)
    return found


def has_rare_class(kind: str, sums: Sums, least: int) -> bool:
    """Whether a class has too few examples, or a single class's ratio too small a denominator, for an interval."""
    if pooled.BY_CLASS.fullmatch(kind):
        _, labels, _ = pooled.totals_by_class(sums)
        _, denominators = pooled.ratios(kind, sums)
        return bool(labels[labels > 0].min() < least or denominators.sum() < least)
    sizes = [side.sum() for histogram in pooled.histograms(kind, sums) for side in pooled.ranked(histogram)[1:]]
    return any(0 < size < max(least, 2) for size in sizes)


def _of_ratio(kind: str, hits: float, tries: float) -> tuple[float, float]:
    """F1 and Dice are 2 IoU / (1 + IoU), and IoU is a proportion."""
    if kind.startswith(("f1", "dice")):
        low, high = wilson(hits / 2, tries - hits / 2)
        return 2 * low / (1 + low), 2 * high / (1 + high)
    return wilson(hits, tries) if tries else (0, 1)


def _of_curve(kind: str, negatives: Floats, positives: Floats) -> tuple[float, float]:
    """Average precision varies about like a proportion of the positive examples (Boyd, Eng and Page, 2013)."""
    if kind.startswith("auc"):
        return _delong(negatives, positives)
    return wilson(pooled.of_ranks("average_precision", negatives, positives) * positives.sum(), positives.sum())


def wilson(hits: float, tries: float) -> tuple[float, float]:
    """Returns the Wilson score interval of a proportion."""
    middle = hits + Z**2 / 2
    half = Z * math.sqrt(hits * (tries - hits) / tries + Z**2 / 4)
    return max(0.0, (middle - half) / (tries + Z**2)), min(1.0, (middle + half) / (tries + Z**2))


def _delong(negatives: Floats, positives: Floats) -> tuple[float, float]:
    area = pooled.of_ranks("auc", negatives, positives)
    variance = 0.0
    for own, other in ((negatives, positives), (positives[::-1], negatives[::-1])):
        ranked_right = (np.cumsum(other) - other / 2) / other.sum()
        variance += float(own @ (ranked_right - area) ** 2 / (own.sum() - 1) / own.sum())
    return max(0.0, area - Z * math.sqrt(variance)), min(1.0, area + Z * math.sqrt(variance))


def _averaged(limits: list[tuple[float, float]], weights: list[Any] | None = None) -> list[float]:
    """The mean of the classes' limits is wide enough for their mean, however the classes are correlated."""
    return [round(float(end), 3) for end in np.average(limits, axis=0, weights=weights)]


def _groups(bins: Any, negatives: Floats, positives: Floats, least: int) -> list[list[Any]]:
    """Merges neighboring bins. Returns (negatives, positives, mean score) from the highest scores down. The mean is
    None unless the scores are probabilities."""
    lowest, highest = pooled.bins_of(np.array([0.0, 1.0]))
    probabilities = lowest <= bins[-1] and bins[0] <= highest
    sizes = negatives + positives
    scores = sizes * (1 + np.tanh((bins + 0.5) / pooled.BINS / 2)) / 2
    wanted = sizes.sum() / GROUPS
    groups = [np.zeros(3)]

    def too_small(group: Floats) -> bool:
        return bool(0 < group[0] < least or 0 < group[1] < least)

    for row in np.stack([negatives, positives, scores], axis=1):
        if groups[-1][0] + groups[-1][1] >= wanted and not too_small(groups[-1]):
            groups.append(np.zeros(3))
        groups[-1] += row
    while too_small(groups[-1]):
        groups[-2:] = [groups[-2] + groups[-1]]
    return [[int(n), int(p), round(float(total / (n + p)), 3) if probabilities else None] for n, p, total in groups]


def _confusion(sums: Sums, least: int) -> dict[str, Any]:
    """A suppressed cell is None. There is never just one, which the total would give away."""
    classes = sorted({label for key in sums for label in divmod(key, CLASSES)})
    if not 2 <= len(classes) <= MOST_CLASSES:
        return {}
    rows = [[sums.get(label * CLASSES + prediction, 0) for prediction in classes] for label in classes]
    smallest, second, *_ = sorted(count for row in rows for count in row)
    shown_from = max(least, second + 1) if smallest < least else least
    matrix = [[count if count >= shown_from else None for count in row] for row in rows]
    return {"classes": classes, "matrix": matrix, "total": sum(sums.values())}
