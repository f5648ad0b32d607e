"""Checks the input of `umbel.metrics.mean_average_precision`, and reduces it to the counts that a silo sends."""

import math
from collections.abc import Collection, Mapping
from numbers import Integral, Real
from typing import Any, NamedTuple

import numpy as np

from umbel.sdk.box_matching import Mask, match_pairs, measure_overlaps, rank_detections
from umbel.sdk.metric_counts import as_numbers, input_error
from umbel.sdk.metric_kinds.base import Floats
from umbel.sdk.metric_kinds.detection import COCO, COCO_THRESHOLDS, MAX_CLASSES, MeanAveragePrecision
from umbel.sdk.metric_kinds.layouts import Integers
from umbel.sdk.pooled import Pooled

NAME = "mean_average_precision"


class MatchedImage(NamedTuple):
    """The arguments of `MeanAveragePrecision.count` for one image."""

    objects: Integers
    labels: Integers
    scores: Floats
    right: Integers
    ignored: Integers


def measure_detections(targets: Any, predictions: Any, classes: int, iou: float | None) -> Pooled:
    if not (isinstance(classes, Integral) and 1 <= classes <= MAX_CLASSES):
        raise input_error(NAME, f"num_classes is {classes!r}; pass an integer from 1 to {MAX_CLASSES}")
    threshold = COCO if iou is None else _to_percent(iou)
    if not all(isinstance(part, Collection) and not isinstance(part, Mapping) for part in (targets, predictions)):
        raise input_error(NAME, "targets and predictions must be lists, with one dict per image")
    if len(targets) != len(predictions):
        remedy = "pass one of each per image, also for an image without objects or detections"
        raise input_error(NAME, f"there are {len(targets)} targets and {len(predictions)} predictions; {remedy}")
    kind_name = f"{NAME}:{threshold}:{classes}"
    if not len(targets):
        return Pooled.empty(kind_name)
    kind = MeanAveragePrecision(threshold, str(classes))
    images = [
        _match_image(_ImageEntry(target, f"targets[{number}]"), _ImageEntry(prediction, f"predictions[{number}]"), kind)
        for number, (target, prediction) in enumerate(zip(targets, predictions, strict=True))
    ]
    objects, *detections = zip(*images, strict=True)
    labels, scores, right, ignored = map(np.concatenate, detections)
    return Pooled.of(kind_name, kind.count(objects=objects, labels=labels, scores=scores, right=right, ignored=ignored))


def _to_percent(iou: float) -> str:
    if not (isinstance(iou, Real) and 0.01 <= iou <= 0.99 and math.isclose(100 * iou, round(100 * iou), abs_tol=1e-4)):
        remedy = "pass a multiple of 0.01 from 0.01 to 0.99, or omit it for the mean over 0.5 to 0.95"
        raise input_error(NAME, f"iou is {iou!r}; {remedy}")
    return str(round(100 * iou))


class _ImageEntry:
    """One image's target or prediction, whose arrays are checked as they are read."""

    def __init__(self, arrays: Any, place: str) -> None:
        self._arrays = arrays
        self._place = place
        if not isinstance(arrays, Mapping):
            raise self.error(
                f"is of type {type(arrays).__name__}; pass a dict of arrays, as torchvision's detectors do"
            )

    def __contains__(self, key: str) -> bool:
        return key in self._arrays

    def error(self, text: str) -> ValueError:
        return input_error(NAME, f"{self._place} {text}")

    def read(self, key: str, count: int | None = None, widths: Collection[int] = (1,)) -> Floats:
        """Returns an array with ``count`` rows, whose number of columns is one of ``widths``."""
        if key not in self._arrays:
            raise self.error(f"has no {key!r}; add it, as an empty array if the image has none")
        array = as_numbers(NAME, self._arrays[key]).astype(np.float64)
        if not (array.size or count):
            return np.zeros((0, min(widths)))
        rows = array.reshape(-1, 1) if array.ndim < 2 else array
        if rows.ndim != 2 or rows.shape[1] not in widths or count not in (None, len(rows)):
            columns = "" if max(widths) == 1 else f", {' or '.join(map(str, sorted(widths)))}"
            wanted = "one value per box" if count is None else f"({count}{columns or ','}), to match its {count} labels"
            raise self.error(f"has {key} of the shape {array.shape}; expected {wanted}")
        if not np.isfinite(rows).all():
            raise self.error(f"has a value in {key} that is not finite; check the data and the model's weights")
        return rows

    def read_labels(self, classes: int) -> Integers:
        labels = self.read("labels")[:, 0]
        if ((labels < 0) | (labels >= classes) | (labels % 1 != 0)).any():
            remedy = "num_classes must exceed the highest label, so count a background class too"
            raise self.error(f"has a label that is not an integer from 0 to {classes - 1}; {remedy}")
        return labels.astype(np.int64)

    def read_boxes(self, count: int) -> Floats:
        """Returns the boxes' corners. torchvision's ``BoundingBoxes`` state their format."""
        box_format = getattr(getattr(self._arrays.get("boxes"), "format", None), "name", "XYXY")
        if box_format not in ("XYXY", "XYWH", "CXCYWH"):
            raise self.error(f"has boxes in the format {box_format}; convert them to XYXY, or pass `matched`")
        boxes = self.read("boxes", count, widths=(4, 6))
        axes = boxes.shape[1] // 2
        if box_format != "XYXY":
            sides = boxes[:, axes:]
            low = boxes[:, :axes] - (sides / 2 if box_format == "CXCYWH" else 0)
            boxes = np.hstack([low, low + sides])
        if (boxes[:, axes:] < boxes[:, :axes]).any():
            raise self.error("has a box with a negative side; pass corners (x1, y1, x2, y2), not (x, y, width, height)")
        return boxes


def _match_image(target: _ImageEntry, prediction: _ImageEntry, kind: MeanAveragePrecision) -> MatchedImage:
    objects = target.read_labels(kind.classes)
    is_crowd: Mask = np.zeros(len(objects), bool)
    if "iscrowd" in target:
        is_crowd = target.read("iscrowd", len(objects))[:, 0] != 0
    labels = prediction.read_labels(kind.classes)
    scores = prediction.read("scores", len(labels))[:, 0]
    if ((scores < 0) | (scores > 1)).any():
        raise prediction.error("has a score outside 0 to 1; pass probabilities, such as the sigmoid of logits")
    order = rank_detections(labels, scores)
    if "matched" in prediction:
        right, ignored = _read_matches(prediction, labels, objects[~is_crowd], kind)
        return MatchedImage(objects[~is_crowd], labels[order], scores[order], right[order], ignored[order])
    true_boxes = target.read_boxes(len(objects))
    boxes = prediction.read_boxes(len(labels))[order]
    if len(boxes) and len(true_boxes) and boxes.shape[1] != true_boxes.shape[1]:
        raise prediction.error(f"has boxes of {boxes.shape[1]} numbers, but its target's have {true_boxes.shape[1]}")
    rows, columns = np.nonzero(labels[order, None] == objects)
    overlaps = measure_overlaps(boxes[rows], true_boxes[columns], is_crowd[columns]) if len(rows) else np.zeros(0)
    right, ignored = match_pairs(rows, columns, overlaps, is_crowd, kind.thresholds, count=len(order))
    return MatchedImage(objects[~is_crowd], labels[order], scores[order], right, ignored)


def _read_matches(
    prediction: _ImageEntry, labels: Integers, objects: Integers, kind: MeanAveragePrecision
) -> tuple[Integers, Integers]:
    """Returns the bits of the right and of the ignored detections, from another library's matches."""
    # One threshold may also be picked from the columns of COCO's ten.
    coco_columns = np.flatnonzero(np.isclose(COCO_THRESHOLDS[:, None], kind.thresholds).any(axis=1))
    widths = {len(kind.thresholds), *([len(COCO_THRESHOLDS)] if len(coco_columns) else [])}
    matched = prediction.read("matched", len(labels), widths)
    if matched.shape[1] > len(kind.thresholds):
        matched = matched[:, coco_columns]
    if not np.isin(matched, (-1, 0, 1)).all():
        raise prediction.error("has other values in matched than 1 for right, 0 for wrong and -1 for ignored")
    found = np.zeros((kind.classes, matched.shape[1]))
    np.add.at(found, labels, matched == 1)
    if (found.max(axis=1) > np.bincount(objects, minlength=kind.classes)).any():
        raise prediction.error("has more matches of a class than its target has objects; match each object only once")
    bits = 1 << np.arange(matched.shape[1])
    return (matched == 1) @ bits, (matched == -1) @ bits
