"""The kinds of metrics that are ratios of counts in a confusion matrix: precision, recall, F1, Dice and IoU.

No count in a figure lies between 0 and the privacy threshold. A ratio's numerator may, and follows from the ratio and
its interval.
"""

import math
from abc import abstractmethod
from typing import NamedTuple

import numpy as np

from umbel.sdk.metric_kinds.base import Cells, Details, Floats, MetricKind, Sums, are_counts
from umbel.sdk.metric_kinds.intervals import Interval, average_intervals, wilson
from umbel.sdk.metric_kinds.layouts import CLASSES, MaskedLayout, MatrixLayout

MAX_SHOWN_CLASSES = 12  # in a confusion matrix, which every round's record carries


class ClassTotals(NamedTuple):
    """The counts of each class or label: its right predictions, its examples, and all its predictions."""

    hits: Floats
    actual: Floats
    predicted: Floats


def totals_by_class(sums: Sums) -> Floats:
    """Returns three rows from a confusion matrix: each class's right predictions, its labels, and its predictions."""
    labels, predictions = np.divmod(list(sums), CLASSES)
    counts = np.array(list(sums.values()), np.float64)
    rows = ((labels, counts * (labels == predictions)), (labels, counts), (predictions, counts))
    return np.array([np.bincount(classes, weights, CLASSES) for classes, weights in rows], np.float64)


class Ratio(MetricKind):
    """The base of these kinds, whose value is the mean of one ratio for each measured class."""

    has_classes = True
    family = "confusion matrix"
    measure: str

    @abstractmethod
    def _select_classes(self, sums: Sums) -> ClassTotals:
        """Returns the counts of the classes that enter the mean."""

    def _ratios(self, sums: Sums) -> tuple[Floats, Floats]:
        """Returns the numerators and the denominators."""
        hits, actual, predicted = self._select_classes(sums)
        if self.measure in ("f1", "dice"):
            return 2 * hits, actual + predicted
        return hits, {"precision": predicted, "recall": actual, "iou": actual + predicted - hits}[self.measure]

    def value(self, sums: Sums) -> float:
        successes, trials = self._ratios(sums)
        return float(np.mean(successes / np.maximum(trials, 1))) if len(trials) else math.nan

    def interval(self, sums: Sums, min_count: int) -> Interval | None:
        successes, trials = self._ratios(sums)
        # An interval's width reveals the counts behind it. That of one class's precision or recall reveals only its own
        # denominator, however rare other classes are.
        is_safe_proportion = self.measure in ("precision", "recall") and len(trials) == 1 and trials[0] >= min_count
        if self.has_rare_class(sums, min_count) and not is_safe_proportion:
            return None
        return average_intervals([self._class_interval(*counts) for counts in zip(successes, trials, strict=True)])

    def _class_interval(self, successes: float, trials: float) -> Interval:
        if self.measure in ("f1", "dice"):
            # F1 is no proportion. IoU = TP / (TP + FP + FN) is one, and F1 = 2 IoU / (1 + IoU).
            low, high = wilson(successes / 2, trials - successes / 2)
            return 2 * low / (1 + low), 2 * high / (1 + high)
        return wilson(successes, trials) if trials else (0, 1)


class ClassRatio(Ratio):
    """A ratio for one class, or its mean over the classes that occur. A key is label × 1024 + prediction."""

    pattern = "(precision|recall|f1|dice|iou):(macro|foreground|[0-9]{1,4})"
    layout = MatrixLayout(min_size=16, max_size=CLASSES)

    def __init__(self, measure: str, classes: str) -> None:
        self.measure = measure
        self.classes = classes

    def is_valid(self, cells: Cells) -> bool:
        return all(0 <= key < CLASSES**2 for key in cells) and are_counts(cells.values())

    def _select_classes(self, sums: Sums) -> ClassTotals:
        totals = totals_by_class(sums)
        chosen = totals.any(axis=0)
        if self.classes == "foreground":
            chosen &= np.arange(CLASSES) > 0
        elif self.classes != "macro":
            chosen &= np.arange(CLASSES) == int(self.classes)
        return ClassTotals(*totals[:, chosen])

    def has_rare_class(self, sums: Sums, min_count: int) -> bool:
        _, actual, _ = totals_by_class(sums)
        _, trials = self._ratios(sums)
        return bool(actual[actual > 0].min() < min_count or trials.sum() < min_count)

    def fills_subgroup(self, sums: Sums, min_count: int) -> bool:
        has_two_classes = len({key // CLASSES for key in sums}) > 1
        return has_two_classes and super().fills_subgroup(sums, min_count)

    def figures(self, sums: Sums, min_count: int, *, at_test_silos: bool) -> Details:
        """Returns ``classes``, ``matrix`` and ``total``. A suppressed cell is None."""
        classes = sorted({label for key in sums for label in divmod(key, CLASSES)})
        if not 2 <= len(classes) <= MAX_SHOWN_CLASSES:
            return {}
        rows = [[sums.get(label * CLASSES + prediction, 0) for prediction in classes] for label in classes]
        smallest, second, *_ = sorted(count for row in rows for count in row)
        # The total would reveal a single suppressed cell. Of 3, 20, 40 and 50, a threshold of 11 also hides the 20.
        shown_from = max(min_count, second + 1) if smallest < min_count else min_count
        matrix = [[count if count >= shown_from else None for count in row] for row in rows]
        return {"classes": classes, "matrix": matrix, "total": sum(sums.values())}


class MultiLabelRatio(Ratio):
    """A ratio's mean over the labels that have positives. A key is 4 × the label's column + 2 × truth + prediction."""

    pattern = "(precision|recall|f1):labels:([1-9][0-9]{0,3})"
    allows_noise = False

    def __init__(self, measure: str, columns: str) -> None:
        self.measure = measure
        self.columns = int(columns)
        self.layout = MaskedLayout(min_size=4 * self.columns, max_size=4 * self.columns)

    def _matrices(self, sums: Sums) -> Floats:
        """Returns the counts by label, truth and prediction."""
        counts = np.zeros(4 * self.columns)
        counts[list(sums)] = list(sums.values())
        return counts.reshape(self.columns, 2, 2)

    def is_valid(self, cells: Cells) -> bool:
        return are_counts(cells.values()) and self.is_possible(cells)

    def is_possible(self, sums: Sums) -> bool:
        return all(0 <= key < 4 * self.columns for key in sums) and not np.ptp(self._matrices(sums).sum(axis=(1, 2)))

    def size(self, sums: Sums) -> int:
        return super().size(sums) // self.columns

    def _select_classes(self, sums: Sums) -> ClassTotals:
        matrices = self._matrices(sums)
        matrices = matrices[matrices[:, 1].any(axis=1)]
        return ClassTotals(matrices[:, 1, 1], matrices[:, 1].sum(axis=1), matrices[:, :, 1].sum(axis=1))

    def has_rare_class(self, sums: Sums, min_count: int) -> bool:
        sizes = self._matrices(sums).sum(axis=2)
        _, trials = self._ratios(sums)
        return bool(sizes[sizes > 0].min() < min_count or trials.sum() < min_count)

    def caveats(self, sums: Sums) -> Details:
        return {"labels": self.columns, "omittedLabels": self.columns - len(self._select_classes(sums).hits)}
