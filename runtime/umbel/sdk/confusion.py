"""Counts pairs of labels and predictions, for the metrics of classes and of segmentations.

A scan has tens of millions of voxels. They are read in blocks, whatever their type and their order in memory, so that
counting needs no copy of the scan.
"""

from collections import Counter
from collections.abc import Iterator
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.errors import UmbelError
from umbel.sdk.metric_kinds.base import Floats
from umbel.sdk.metric_kinds.layouts import CLASSES
from umbel.sdk.metric_kinds.ratios import totals_by_class
from umbel.tensors.layout import Array

BLOCK = 2**16  # voxels


class NotAClass(UmbelError, ValueError):
    """The error for a label or prediction that is not a valid class. ``finite`` is false for NaN and infinity."""

    def __init__(self, finite: bool) -> None:
        super().__init__()
        self.finite = finite


def count_pairs(labels: Array, predictions: Array, classes: int) -> Counter[int]:
    """Returns the confusion matrix, as counts by label × CLASSES + prediction. Raises NotAClass."""
    counts: Counter[int] = Counter()
    for blocks in _blocks(labels, predictions):
        actual, predicted = (_as_classes(block, classes) for block in blocks)
        width = int(predicted.max()) + 1
        found = np.bincount(actual * width + predicted)
        (places,) = found.nonzero()
        keys = places // width * CLASSES + places % width
        counts.update(dict(zip(keys.tolist(), found[places].tolist(), strict=True)))
    return counts


def _blocks(*arrays: Array) -> Iterator[Any]:
    types = [np.int64 if array.dtype.kind in "biu" else np.float64 for array in arrays]
    return np.nditer(arrays, ["external_loop", "buffered"], op_dtypes=types, casting="unsafe", buffersize=BLOCK)


def _as_classes(block: Array, classes: int) -> NDArray[np.int64]:
    if not (float(block.min()) >= 0 and float(block.max()) < classes):
        raise NotAClass(bool(np.isfinite(block).all()))
    integers = block.astype(np.int64, copy=False)
    if integers is not block and (integers != block).any():
        raise NotAClass(True)
    return integers


def overlaps(labels: Array, predictions: Array, classes: int) -> Floats:
    """Returns three rows, with a column for each class: the voxels of one case that are in both masks, in the labels,
    and in the predictions. Raises NotAClass.

    The first axis of each array has either a binary channel for each class, or one channel of class indices.
    """
    if classes > 1 and len(labels) == len(predictions) == 1:
        return totals_by_class(count_pairs(labels, predictions, classes))[:, :classes]
    for array in (labels, predictions):
        if len(array) < classes:
            count_pairs(array, array, classes)  # a wrong index would otherwise just belong to no class
    columns = []
    for index in range(classes):
        actual, predicted = (
            mask[index] if len(mask) == classes else mask[0] == index for mask in (labels, predictions)
        )
        columns.append(totals_by_class(count_pairs(actual, predicted, 2))[:, 1])
    return np.stack(columns, axis=1)
