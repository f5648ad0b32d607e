"""What is released of a pooled metric beside its value: a confidence interval, and counts for the report's figures.

No count in a figure lies between 0 and the privacy threshold ``min_count``. A ratio's numerator may, and follows from
the ratio and its interval.
"""

from __future__ import annotations

import math
from typing import Any

import numpy as np

from umbel.sdk import pooled
from umbel.sdk.pooled import CLASSES, Floats, Sums

Z = 1.959963984540054  # for 95 %
MAX_GROUPS = 20  # of scores, for the ROC and calibration curves
MAX_CLASSES = 12  # in a confusion matrix, which every round's record carries


def compute_details(kind: str, sums: Sums, min_count: int) -> dict[str, Any]:
    """Returns what may be shown of a metric. ``kind``, ``sums``: see `umbel.sdk.pooled`."""
    if kind in pooled.FOUR_NUMBERS:
        return {}
    if pooled.BY_CLASS.fullmatch(kind):
        return _describe_ratio(kind, sums, min_count)
    return _describe_curve(kind, sums, min_count)


def _describe_ratio(kind: str, sums: Sums, min_count: int) -> dict[str, Any]:
    """Returns the ``interval`` and the confusion matrix of a metric such as recall or F1."""
    successes, trials = pooled.ratios(kind, sums)
    # An interval's width reveals the counts behind it. That of one class's precision or recall reveals only its own
    # denominator, however rare other classes are.
    is_safe_proportion = kind.startswith(("precision", "recall")) and len(successes) == 1 and trials[0] >= min_count
    if has_rare_class(kind, sums, min_count) and not is_safe_proportion:
        return _build_confusion_matrix(sums, min_count)
    intervals = [_ratio_interval(kind, *counts) for counts in zip(successes, trials, strict=True)]
    return {"interval": _average_intervals(intervals)} | _build_confusion_matrix(sums, min_count)


def _describe_curve(kind: str, sums: Sums, min_count: int) -> dict[str, Any]:
    """Returns the ``interval`` of an AUC or average precision, and for two classes the ``groups`` of scores."""
    if has_rare_class(kind, sums, min_count):
        return {}
    intervals = []
    class_sizes = []
    for histogram in pooled.histograms(kind, sums):
        _, negatives, positives = pooled.ranked(histogram)
        if positives.any():
            intervals.append(_curve_interval(kind, negatives, positives))
            class_sizes.append(positives.sum())
    shown: dict[str, Any] = {"interval": _average_intervals(intervals, class_sizes if ":weighted:" in kind else None)}
    if kind in pooled.CURVES:
        bins, negatives, positives = pooled.ranked(sums)
        if negatives.any():
            shown["groups"] = _group_scores(bins, negatives, positives, min_count)
    return shown


def has_rare_class(kind: str, sums: Sums, min_count: int) -> bool:
    """Whether a class has too few examples, or a single class's ratio too small a denominator, for an interval."""
    if kind == pooled.CONCORDANCE:
        return bool(sums[1] < min_count)  # the events
    if pooled.BY_CLASS.fullmatch(kind):
        _, labels, _ = pooled.totals_by_class(sums)
        _, denominators = pooled.ratios(kind, sums)
        return bool(labels[labels > 0].min() < min_count or denominators.sum() < min_count)
    class_sizes = []
    for histogram in pooled.histograms(kind, sums):
        _, negatives, positives = pooled.ranked(histogram)
        class_sizes += [negatives.sum(), positives.sum()]
    return any(0 < size < max(min_count, 2) for size in class_sizes)  # a variance needs two examples


def _ratio_interval(kind: str, successes: float, trials: float) -> tuple[float, float]:
    if kind.startswith(("f1", "dice")):
        # F1 = 2 TP / (2 TP + FP + FN) is no proportion. IoU = TP / (TP + FP + FN) is one, and F1 = 2 IoU / (1 + IoU).
        low, high = wilson(successes / 2, trials - successes / 2)
        return 2 * low / (1 + low), 2 * high / (1 + high)
    return wilson(successes, trials) if trials else (0, 1)


def _curve_interval(kind: str, negatives: Floats, positives: Floats) -> tuple[float, float]:
    """Average precision varies about like a proportion of the positive examples (Boyd, Eng and Page, 2013)."""
    if kind.startswith("auc"):
        return _delong(negatives, positives)
    return wilson(pooled.of_ranks("average_precision", negatives, positives) * positives.sum(), positives.sum())


def wilson(successes: float, trials: float) -> tuple[float, float]:
    """Returns the Wilson score interval of a proportion."""
    center = successes + Z**2 / 2
    half_width = Z * math.sqrt(successes * (trials - successes) / trials + Z**2 / 4)
    return max(0.0, (center - half_width) / (trials + Z**2)), min(1.0, (center + half_width) / (trials + Z**2))


def _delong(negatives: Floats, positives: Floats) -> tuple[float, float]:
    """Returns DeLong's interval of the AUC. The arguments are counts by bin, from the highest score down."""
    area = pooled.of_ranks("auc", negatives, positives)
    variance = 0.0
    # A negative's placement is the share of positives above it, and a positive's the share of negatives below it, which
    # reverses the bins. Ties count half. Each class adds the variance of its placements, divided by its size.
    for counts, other_counts in ((negatives, positives), (positives[::-1], negatives[::-1])):
        placements = (np.cumsum(other_counts) - other_counts / 2) / other_counts.sum()
        variance += float(counts @ (placements - area) ** 2 / (counts.sum() - 1) / counts.sum())
    return max(0.0, area - Z * math.sqrt(variance)), min(1.0, area + Z * math.sqrt(variance))


def _average_intervals(intervals: list[tuple[float, float]], weights: list[Any] | None = None) -> list[float]:
    """The mean of the classes' limits is wide enough for their mean, however the classes are correlated."""
    return [round(float(end), 3) for end in np.average(intervals, axis=0, weights=weights)]


def _group_scores(bins: Any, negatives: Floats, positives: Floats, min_count: int) -> list[list[Any]]:
    """Merges neighboring bins into groups of similar size, in which no class has a count between 0 and ``min_count``.

    Returns [negatives, positives, mean score] from the highest scores down. The mean is None unless the scores are
    probabilities.
    """
    bin_of_zero, bin_of_one = pooled.bins_of(np.array([0.0, 1.0]))
    are_probabilities = bin_of_zero <= bins[-1] and bins[0] <= bin_of_one
    sizes = negatives + positives
    # Bins are equally wide in the logit x. Each example counts with sigmoid(x) = (1 + tanh(x / 2)) / 2 at their middle.
    score_sums = sizes * (1 + np.tanh((bins + 0.5) / pooled.BINS / 2)) / 2
    target_size = sizes.sum() / MAX_GROUPS
    groups = [np.zeros(3)]  # each has its negatives, its positives, and the sum of their scores

    def has_small_count(group: Floats) -> bool:
        return bool(0 < group[0] < min_count or 0 < group[1] < min_count)

    for row in np.stack([negatives, positives, score_sums], axis=1):
        if groups[-1][0] + groups[-1][1] >= target_size and not has_small_count(groups[-1]):
            groups.append(np.zeros(3))
        groups[-1] += row
    # The last group has only what was left over, and may have to join those before it.
    while has_small_count(groups[-1]):
        groups[-2:] = [groups[-2] + groups[-1]]
    rows: list[list[Any]] = []
    for negative_count, positive_count, score_sum in groups:
        mean_score = round(float(score_sum / (negative_count + positive_count)), 3) if are_probabilities else None
        rows.append([int(negative_count), int(positive_count), mean_score])
    return rows


def _build_confusion_matrix(sums: Sums, min_count: int) -> dict[str, Any]:
    """Returns ``classes``, ``matrix`` and ``total``. A suppressed cell is None."""
    classes = sorted({label for key in sums for label in divmod(key, CLASSES)})
    if not 2 <= len(classes) <= MAX_CLASSES:
        return {}
    rows = [[sums.get(label * CLASSES + prediction, 0) for prediction in classes] for label in classes]
    smallest, second, *_ = sorted(count for row in rows for count in row)
    # The total would give a single suppressed cell away. Of 3, 20, 40 and 50, a threshold of 11 also hides the 20.
    shown_from = max(min_count, second + 1) if smallest < min_count else min_count
    matrix = [[count if count >= shown_from else None for count in row] for row in rows]
    return {"classes": classes, "matrix": matrix, "total": sum(sums.values())}
