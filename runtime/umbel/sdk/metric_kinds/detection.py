"""The kind of metric for detectors: COCO's mean average precision.

Each class has histograms of its detections' scores: one of all detections, and for each IoU threshold one of the right
detections and one of those that a crowd makes count as neither right nor wrong. The bins run from the highest score
down, starting at 1. Bin 0 of a class's first histogram counts its true objects, so that missed ones lower the recall.
Bin 0 of class 0's second histogram counts the images, so that a silo without objects counts toward the thresholds.
Bin 0 of a class's third histogram counts the images that have the class, since many objects can be one patient's.

A key is a cell's index in an array with the axes class, histogram and bin, less half of that array's size.
"""

import math
from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from umbel.sdk.metric_kinds.base import Cells, Details, Floats, MetricKind, Sums, are_counts
from umbel.sdk.metric_kinds.layouts import Integers, MaskedLayout

COCO = "coco"  # in place of one threshold, in percent
COCO_THRESHOLDS = np.linspace(0.5, 0.95, 10)
RECALLS = np.linspace(0, 1, 101)
MAX_CLASSES = 100
MAX_MASKED_CELLS = 2**20
MAX_BINS = 2**15
MAX_SENT_CELLS = 80_000  # so two such metrics stay below 2 MB, and three fit into one request
MAX_SILO_TOTAL = 2**40  # of all counts, so that running sums over all silos are exact floats
MAX_LOGIT = 17  # where a float32 probability becomes 1
CROWDED_BINS = 100  # scores whose middle 90 % span fewer bins get a notice


class SparseCounts:
    """Counts by their sorted indices, with the sum of any range of indices."""

    def __init__(self, sums: Sums, offset: int) -> None:
        indices = np.fromiter(sums, np.int64, len(sums)) + offset
        order = np.argsort(indices)
        self.indices: Integers = indices[order]
        self.counts: Floats = np.fromiter(sums.values(), np.float64, len(sums))[order]
        self._running = np.append(0, np.cumsum(self.counts))

    def between(self, starts: Integers, stops: Integers) -> Floats:
        before, through = (self._running[np.searchsorted(self.indices, ends)] for ends in (starts, stops))
        return np.asarray(through - before)

    def at(self, indices: Integers) -> Floats:
        return self.between(indices, indices + 1)


class MeanAveragePrecision(MetricKind):
    """The interpolated precision at 101 recalls, averaged over the thresholds and the classes that have objects."""

    pattern = f"mean_average_precision:({COCO}|[1-9][0-9]?):([1-9][0-9]?|{MAX_CLASSES})"
    has_classes = True
    is_rank_statistic = True
    allows_noise = False

    def __init__(self, threshold: str, classes: str) -> None:
        self.thresholds: Floats = COCO_THRESHOLDS if threshold == COCO else np.array([int(threshold) / 100])
        self.classes = int(classes)
        histograms = 1 + 2 * len(self.thresholds)
        self._bins = min(MAX_BINS, MAX_MASKED_CELLS // (self.classes * histograms))
        self._class_cells = histograms * self._bins
        self._offset = self.classes * self._class_cells // 2
        self._images_index = self._bins
        self.layout = MaskedLayout(min_size=self._offset + 1, max_size=self._offset + 1)

    # ---- in the silo

    def count(
        self, *, objects: Sequence[Integers], labels: Integers, scores: Floats, right: Integers, ignored: Integers
    ) -> Cells:
        """Returns the cells of matched detections.

        Args:
            objects: For each image, the class of each true object.
            right: For each detection, a bit for each threshold at which it has found an object.
            ignored: The same for the thresholds at which it has found only a crowd.
        """
        places = labels * self._class_cells + self._find_bins(scores)
        outcomes = right | ignored << len(self.thresholds)
        matched = np.flatnonzero(outcomes)
        rows, bits = np.nonzero(outcomes[matched, None] >> np.arange(2 * len(self.thresholds)) & 1)
        of_matches = places[matched[rows]] + (1 + bits) * self._bins
        of_objects = np.concatenate(objects) * self._class_cells
        of_classes = np.concatenate([np.unique(own) for own in objects]) * self._class_cells + 2 * self._bins
        parts = (np.full(len(objects), self._images_index), of_objects, of_classes, places, of_matches)
        return self._limit_cells(*np.unique(np.concatenate(parts), return_counts=True))

    def to_cells(self, sums: Sums) -> Cells:
        cells = SparseCounts(sums, self._offset)
        return self._limit_cells(cells.indices, cells.counts.astype(np.int64))

    def _find_bins(self, scores: Floats) -> Integers:
        """Returns each score's bin. Bins are narrowest around a logit of 0."""
        with np.errstate(divide="ignore"):
            logits = np.clip(np.log(scores) - np.log1p(-scores), -MAX_LOGIT, MAX_LOGIT)
        shares = (1 - np.arcsinh(logits / 2) / math.asinh(MAX_LOGIT / 2)) / 2
        bins: Integers = 1 + (shares * (self._bins - 2)).astype(np.int64)
        return bins

    def _limit_cells(self, indices: Integers, counts: Integers) -> Cells:
        """Merges neighboring bins of the most frequent classes until at most `MAX_SENT_CELLS` are left.

        The precision of a class with so many detections changes little from bin to bin.
        """
        widths = np.ones(self.classes, np.int64)
        while len(indices) > MAX_SENT_CELLS:
            labels, bins = indices // self._class_cells, indices % self._bins
            widths[np.bincount(labels, minlength=self.classes) > MAX_SENT_CELLS // self.classes] *= 2
            width = widths[labels]
            middles = np.minimum(1 + (bins - 1) // width * width + width // 2, self._bins - 1)
            indices, places = np.unique(np.where(bins, indices - bins + middles, indices), return_inverse=True)
            counts = np.bincount(places, counts).astype(np.int64)
        return dict(zip((indices - self._offset).tolist(), counts.tolist(), strict=True))

    # ---- from the sums

    def is_valid(self, cells: Cells) -> bool:
        return are_counts(cells.values()) and sum(cells.values()) < MAX_SILO_TOTAL and self.is_possible(cells)

    def is_possible(self, sums: Sums) -> bool:
        """Whether there are images, no bin has more matches than detections, and no class more than objects."""
        cells = SparseCounts(sums, self._offset)
        if self.size(sums) < 1 or cells.indices[0] < 0 or cells.indices[-1] >= self.classes * self._class_cells:
            return False
        objects, images = self._count_objects(cells), self._count_images(cells)
        has_images = (np.minimum(objects, 1) <= images) & (images <= np.minimum(objects, self.size(sums)))
        if cells.counts.sum() >= 2**53 or not has_images.all():
            return False
        matches = cells.indices[(cells.indices % self._class_cells >= self._bins) & (cells.indices % self._bins > 0)]
        class_starts = matches - matches % self._class_cells
        bins = matches % self._bins
        thresholds = ((matches - class_starts) // self._bins - 1) % len(self.thresholds)
        starts = class_starts + (1 + thresholds) * self._bins
        has_detections = self._count_wrong(cells, starts, bins, bins + 1) >= 0
        has_objects = cells.between(starts + 1, starts + self._bins) <= cells.at(class_starts)
        return bool(has_detections.all() and has_objects.all())

    def size(self, sums: Sums) -> int:
        return int(sums.get(self._images_index - self._offset, 0))

    def value(self, sums: Sums) -> float:
        cells = SparseCounts(sums, self._offset)
        classes = int(np.count_nonzero(self._count_objects(cells)))
        return self._sum_precisions(cells) / (classes * len(self.thresholds) * len(RECALLS)) if classes else math.nan

    def has_rare_class(self, sums: Sums, min_count: int) -> bool:
        images = self._count_images(SparseCounts(sums, self._offset))
        return bool(((images > 0) & (images < min_count)).any())

    def caveats(self, sums: Sums) -> Details:
        cells = SparseCounts(sums, self._offset)
        if not self._select_right(cells).any():  # then the value is 0 in any order
            return {}
        is_total = cells.indices % self._class_cells < self._bins
        by_bin = np.bincount(cells.indices[is_total] % self._bins, cells.counts[is_total])[1:]
        highest, lowest = np.searchsorted(np.cumsum(by_bin) / by_bin.sum(), [0.05, 0.95])
        return {"coarse": True} if lowest - highest < CROWDED_BINS else {}

    def _count_objects(self, cells: SparseCounts) -> Floats:
        return cells.at(np.arange(self.classes) * self._class_cells)

    def _count_images(self, cells: SparseCounts) -> Floats:
        return cells.at(np.arange(self.classes) * self._class_cells + 2 * self._bins)

    def _select_right(self, cells: SparseCounts) -> NDArray[np.bool_]:
        histograms, bins = np.divmod(cells.indices % self._class_cells, self._bins)
        return np.asarray((bins > 0) & (histograms > 0) & (histograms <= len(self.thresholds)))

    def _count_wrong(self, cells: SparseCounts, starts: Integers, low: Integers | int, high: Integers) -> Floats:
        """Returns the wrong detections from bin ``low`` to before ``high``, beside the right ones at ``starts``."""
        histograms = (starts - starts % self._class_cells, starts, starts + len(self.thresholds) * self._bins)
        detections, right, ignored = (cells.between(start + low, start + high) for start in histograms)
        return detections - right - ignored

    def _sum_precisions(self, cells: SparseCounts) -> float:
        """Returns the sum of the interpolated precisions of all curves: one for each class and threshold.

        The wrong detections of a bin count as evenly spread between its right ones. So the precision rises or falls
        throughout a bin, and peaks at its first or its last right detection.
        """
        is_right = self._select_right(cells)
        indices, right = cells.indices[is_right], cells.counts[is_right]
        bins = indices % self._bins
        starts = indices - bins
        right_before = cells.between(starts + 1, indices)
        wrong_before = self._count_wrong(cells, starts, 1, bins)
        spacing = self._count_wrong(cells, starts, bins, bins + 1) / (right + 1)

        def precision(cell: Integers | slice, rank: Floats) -> Floats:
            return rank / (rank + wrong_before[cell] + spacing[cell] * (rank - right_before[cell]))

        at_first, at_last = (precision(slice(None), right_before + within) for within in (1, right))
        curve_starts, first_cells, curves = np.unique(starts, return_index=True, return_inverse=True)
        # Each curve is lowered below the one before it, so that one running maximum from the end serves all.
        peaks = np.append(np.maximum(at_first, at_last) - 2 * curves, -np.inf)
        later_peaks = np.maximum.accumulate(peaks[::-1])[::-1][1:] + 2 * curves

        ranks = _find_ranks(cells.at(curve_starts - curve_starts % self._class_cells))
        reached_curves, recalls = np.nonzero(ranks <= np.bincount(curves, right)[:, None])
        ranks = ranks[reached_curves, recalls]
        running = np.cumsum(right)
        cell = np.searchsorted(running, (running - right)[first_cells[reached_curves]] + ranks)
        return float(np.maximum(precision(cell, ranks), np.maximum(at_last, later_peaks)[cell]).sum())


def _find_ranks(objects: Floats) -> Floats:
    """Returns how many of so many objects have to be found for each of `RECALLS`, and at least 1."""
    objects = objects[:, None]
    ranks = np.ceil(RECALLS * objects) - 1
    # pycocotools compares the quotient, which can round the other way than the product.
    for _ in range(2):
        ranks += ranks / objects < RECALLS
    return np.asarray(np.maximum(ranks, 1))
