"""The kinds of metrics that are areas under a curve: the AUC and average precision."""

import math

import numpy as np

from umbel.sdk.metric_kinds.base import Cells, Details, MetricKind, Sums, are_counts
from umbel.sdk.metric_kinds.calibration import compute_calibration
from umbel.sdk.metric_kinds.histogram import ScoreHistogram
from umbel.sdk.metric_kinds.intervals import Interval, average_intervals
from umbel.sdk.metric_kinds.layouts import MaskedLayout
from umbel.sdk.metric_kinds.score_groups import group_scores

MEASURES = ("auc", "average_precision")
PROBABILITY_KEYS = 2**15  # the key of a probability is closer to 0 than this
SCORE_KEYS = 2**17  # the same for any score
MAX_COLUMNS = 100


class Curves(MetricKind):
    """The base of these kinds, with a histogram for each of ``columns`` classes or labels.

    A key is columns × (2 × the score's bin + the truth) + the column.
    """

    has_classes = True
    is_rank_statistic = True
    is_weighted = False

    def __init__(self, measure: str, columns: int = 1) -> None:
        self.is_auc = measure == "auc"
        self.columns = columns

    def _histograms(self, sums: Sums) -> list[ScoreHistogram]:
        keys, columns = np.divmod(np.fromiter(sums, np.int64), self.columns)
        counts = np.fromiter(sums.values(), np.float64)
        masks = (columns == column for column in range(self.columns))
        return [ScoreHistogram.of(keys[mask], counts[mask]) for mask in masks]

    def _select_defined(self, sums: Sums) -> tuple[list[ScoreHistogram], list[float]]:
        """Returns the histograms that have an area, and their weights in the mean."""
        defined = [h for h in self._histograms(sums) if (h.has_both_classes if self.is_auc else h.positives.any())]
        return defined, [histogram.positives.sum() if self.is_weighted else 1 for histogram in defined]

    def is_valid(self, cells: Cells) -> bool:
        return max(map(abs, cells)) < self.layout.max_size and are_counts(cells.values()) and self.is_possible(cells)

    def is_possible(self, sums: Sums) -> bool:
        """Whether each column's histogram has all examples."""
        columns = np.fromiter(sums, np.int64) % self.columns
        return not np.ptp(np.bincount(columns, np.fromiter(sums.values(), np.float64), self.columns))

    def size(self, sums: Sums) -> int:
        return super().size(sums) // self.columns

    def value(self, sums: Sums) -> float:
        histograms, weights = self._select_defined(sums)
        areas = [histogram.auc() if self.is_auc else histogram.average_precision() for histogram in histograms]
        return float(np.average(areas, weights=weights)) if areas else math.nan

    def interval(self, sums: Sums, min_count: int) -> Interval | None:
        if self.has_rare_class(sums, min_count):
            return None
        histograms, weights = self._select_defined(sums)
        compute = ScoreHistogram.auc_interval if self.is_auc else ScoreHistogram.average_precision_interval
        return average_intervals([compute(histogram) for histogram in histograms], weights)

    def has_rare_class(self, sums: Sums, min_count: int) -> bool:
        sizes = (counts.sum() for _, *by_class in self._histograms(sums) for counts in by_class)
        return any(0 < size < max(min_count, 2) for size in sizes)  # a variance needs two examples

    def fills_subgroup(self, sums: Sums, min_count: int) -> bool:
        has_both_classes = any(histogram.has_both_classes for histogram in self._histograms(sums))
        return has_both_classes and not self.has_rare_class(sums, min_count)

    def caveats(self, sums: Sums) -> Details:
        return {"coarse": True} if any(histogram.is_coarse() for histogram in self._histograms(sums)) else {}


class BinaryCurve(Curves):
    """The area for two classes. Only this kind has figures and calibration."""

    pattern = "(auc|average_precision)"
    layout = MaskedLayout(min_size=PROBABILITY_KEYS, max_size=SCORE_KEYS)

    def is_valid(self, cells: Cells) -> bool:
        # Without masks, the protocol allows more keys than Umbel's own bins use.
        return min(cells) >= -(2**20) and max(cells) < 2**20 and are_counts(cells.values())

    def figures(self, sums: Sums, min_count: int, *, at_test_silos: bool) -> Details:
        (histogram,) = self._histograms(sums)
        if self.has_rare_class(sums, min_count) or not histogram.has_both_classes:
            return {}
        # Both measures get the same groups, because two sets of groups could differ by one patient.
        return group_scores(histogram, min_count)

    def statistics(self, sums: Sums, min_count: int) -> Details:
        (histogram,) = self._histograms(sums)
        return compute_calibration(histogram) if self.is_auc and not self.has_rare_class(sums, min_count) else {}

    def count_by_score(self, sums: Sums) -> list[int]:
        (histogram,) = self._histograms(sums)
        return [int(count) for count in histogram.negatives + histogram.positives]


class OneVsRest(Curves):
    """The mean area over the classes that occur, each measured against all others."""

    pattern = "(auc|average_precision):(macro|weighted):([2-9]|[1-9][0-9]|100)"

    def __init__(self, measure: str, average: str, classes: str) -> None:
        super().__init__(measure, int(classes))
        self.is_weighted = average == "weighted"
        self.layout = MaskedLayout(min_size=self.columns * PROBABILITY_KEYS, max_size=self.columns * PROBABILITY_KEYS)


class MultiLabelCurve(Curves):
    """The mean area over the labels for which it is defined."""

    pattern = "(auc|average_precision):labels:([1-9][0-9]?|100)"
    allows_noise = False
    BIN_WIDTH = 4  # in bins of the other curves, so that several such metrics fit into one message

    def __init__(self, measure: str, labels: str) -> None:
        super().__init__(measure, int(labels))
        self.layout = MaskedLayout(
            min_size=self.columns * PROBABILITY_KEYS // self.BIN_WIDTH,
            max_size=self.columns * SCORE_KEYS // self.BIN_WIDTH,
        )

    def caveats(self, sums: Sums) -> Details:
        defined, _ = self._select_defined(sums)
        return super().caveats(sums) | {"labels": self.columns, "omittedLabels": self.columns - len(defined)}
