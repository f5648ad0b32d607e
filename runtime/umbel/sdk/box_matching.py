"""Matches one image's detections to its true objects, by COCO's rules."""

import numpy as np
from numpy.typing import NDArray

from umbel.sdk.metric_kinds.base import Floats
from umbel.sdk.metric_kinds.layouts import Integers

MAX_DETECTIONS = 100  # of one class in one image

Mask = NDArray[np.bool_]


def rank_detections(labels: Integers, scores: Floats) -> Integers:
    """Returns the indices of the detections that count, with those of each class from the highest score down."""
    order = np.lexsort((-scores, labels))
    ranks = np.arange(len(order)) - np.searchsorted(labels[order], labels[order])
    return order[ranks < MAX_DETECTIONS]


def measure_overlaps(boxes: Floats, true_boxes: Floats, is_crowd: Mask) -> Floats:
    """Returns the IoU of each pair of rows, or for a crowd the share of the detection that lies inside it."""
    axes = boxes.shape[1] // 2
    low, high, true_low, true_high = boxes[:, :axes], boxes[:, axes:], true_boxes[:, :axes], true_boxes[:, axes:]
    shared = np.maximum(np.minimum(high, true_high) - np.maximum(low, true_low), 0).prod(axis=1)
    area = (high - low).prod(axis=1)
    whole = np.where(is_crowd, area, area + (true_high - true_low).prod(axis=1) - shared)
    return np.asarray(shared / np.where(whole > 0, whole, 1))


def match_pairs(
    detections: Integers, objects: Integers, overlaps: Floats, is_crowd: Mask, thresholds: Floats, *, count: int
) -> tuple[Integers, Integers]:
    """Lets each detection in turn take the free object that it overlaps most, at each threshold.

    Args:
        detections: With ``objects``, the indices of each pair of one class. Lower indices have higher scores.
        overlaps: The overlap of each pair.
        is_crowd: Whether each object is a crowd, which any number of detections may take.
        count: The number of detections.

    Returns:
        For each detection, a bit for each threshold at which it has taken an object, and the same for crowds.
    """
    reached = (1 << np.searchsorted(thresholds, overlaps, side="right")) - 1
    order = np.lexsort((-objects, -overlaps, detections))  # of equal overlaps, COCO takes the last object
    right, in_crowd, taken = [0] * count, [0] * count, [0] * len(is_crowd)
    for detection, target, bits in np.column_stack((detections, objects, reached))[order[reached[order] > 0]].tolist():
        if is_crowd[target]:
            in_crowd[detection] |= bits
        else:
            won = bits & ~right[detection] & ~taken[target]
            right[detection] |= won
            taken[target] |= won
    right_bits = np.array(right, np.int64)
    return right_bits, np.array(in_crowd, np.int64) & ~right_bits
