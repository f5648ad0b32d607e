"""``umbel.metrics``: metrics of the pooled data. Return them from `evaluate`, among the others and unchanged.

The silo sends counts and sums, and the server computes the metric from their totals. Labels and predictions may be
lists, arrays or tensors. Classes are the integers from 0 to 1023. ``label`` is the class that is measured, "macro" for
the mean over all classes that occur, or "foreground" for that mean without class 0. By default it is class 1, and then
there must be no class but 0 and 1. `Totals` adds up metrics batch by batch or scan by scan.

Each function raises ValueError for input that it cannot measure.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray

from umbel.sdk import confusion, pooled
from umbel.sdk.arrays import as_array
from umbel.sdk.pooled import CLASSES, TOLERANCE, Floats, Pooled
from umbel.tensors.layout import Array

__all__ = [
    "Totals",
    "auc",
    "average_precision",
    "dice",
    "dice_by_case",
    "f1",
    "iou",
    "iou_by_case",
    "mean",
    "precision",
    "r2",
    "recall",
    "rmse",
]

Label = int | Literal["macro", "foreground"] | None
CurveLabel = int | Literal["macro", "weighted"] | None

NOT_FINITE = "there are no values, or one is not finite"


class Totals:
    """Running totals of pooled metrics, for data that is measured batch by batch or scan by scan.

    It keeps only counts and sums, so its memory does not grow with the data, and the scans may differ in shape.

        totals = umbel.metrics.Totals()
        for image, mask in scans:
            totals.add({"dice": umbel.metrics.dice(mask, predict(image))})
        return totals.result()
    """

    def __init__(self) -> None:
        self._kinds: dict[str, str] = {}
        self._sums: dict[str, Counter[int]] = {}

    def add(self, metrics: Mapping[str, float]) -> None:
        """Adds the metrics of one batch, by name. Each must come unchanged from a function of `umbel.metrics`."""
        checked: dict[str, Pooled] = {}
        for name, value in metrics.items():
            if not isinstance(value, Pooled):
                remedy = "give the result of a function of umbel.metrics unchanged, such as mean(loss, counts=len(y))"
                raise _error("Totals.add", f"{name} is a plain {type(value).__name__}; {remedy}")
            if (kind := self._kinds.get(name, value.kind)) != value.kind:
                raise _error("Totals.add", f"{name} was {kind} and is now {value.kind}; measure all batches alike")
            checked[name] = value
        for name, value in checked.items():
            self._kinds[name] = value.kind
            self._sums.setdefault(name, Counter()).update(pooled.terms(value.kind, value.cells))

    def result(self) -> dict[str, float]:
        """Returns the metrics of everything that was added, for `evaluate` to return."""
        return {name: Pooled.of_sums(kind, self._sums[name]) for name, kind in self._kinds.items()}


def mean(values: Any, counts: Any = 1) -> float:
    """The mean of all silos' values, such as a distance for each scan or a loss for each token.

    NaNs are left out. A silo weighs as much as it has values, whatever its number of examples. If a value is itself a
    mean, such as the loss of a batch, ``counts`` says of how many values: one integer, or one for each value.
    """
    numbers, sizes = (_numbers("mean", it).astype(np.float64) for it in (values, counts))
    if sizes.shape not in ((), numbers.shape) or not np.isfinite(sizes).all() or (sizes < 0).any() or (sizes % 1).any():
        raise _error("mean", "counts has to be an integer, 0 or more, or one such integer for each value")
    sizes = np.broadcast_to(sizes, numbers.shape)
    finite = np.isfinite(numbers)
    with np.errstate(over="ignore", invalid="ignore"):
        total = numbers[finite] @ sizes[finite]
    if not np.isfinite(total):
        raise _error("mean", "the sum of the values is too large for a float; scale them down")
    cells = (sizes[~np.isnan(numbers)].sum(), total, sizes[numbers == np.inf].sum(), sizes[numbers == -np.inf].sum())
    return Pooled.of_sums(pooled.MEAN, dict(enumerate(cells)) if cells[0] else {})


def precision(labels: Any, predictions: Any, label: Label = None) -> float:
    """The share of a class's predictions that are right."""
    return _by_class("precision", labels, predictions, label)


def recall(labels: Any, predictions: Any, label: Label = None) -> float:
    """The share of a class's examples that are found: the sensitivity, or with ``label=0`` the specificity."""
    return _by_class("recall", labels, predictions, label)


def f1(labels: Any, predictions: Any, label: Label = None) -> float:
    """The harmonic mean of precision and recall."""
    return _by_class("f1", labels, predictions, label)


def dice(labels: Any, predictions: Any, label: Label = None) -> float:
    """The Dice coefficient over all pixels of all images."""
    return _by_class("dice", labels, predictions, label)


def iou(labels: Any, predictions: Any, label: Label = None) -> float:
    """Intersection over union, over all pixels of all images."""
    return _by_class("iou", labels, predictions, label)


def dice_by_case(
    labels: Any,
    predictions: Any,
    *,
    num_classes: int,
    label: int | None = None,
    include_background: bool = True,
    ignore_empty: bool = True,
) -> float:
    """The mean over all silos' cases of each case's Dice coefficient, as MONAI's `DiceMetric` defines it.

    ``labels`` and ``predictions`` have the axes (cases, channels, ...). Each has either one channel of class indices,
    or ``num_classes`` channels of zeros and ones, which may overlap. A case's value is the mean over its classes, or
    that of the class ``label``.

    ``include_background``: whether that mean includes class 0. ``ignore_empty``: a class counts only in the cases whose
    labels have it. Otherwise it counts there as 1 if it is not predicted either, and else as 0.
    """
    return _by_case("dice_by_case", labels, predictions, num_classes, label, include_background, ignore_empty)


def iou_by_case(
    labels: Any,
    predictions: Any,
    *,
    num_classes: int,
    label: int | None = None,
    include_background: bool = True,
    ignore_empty: bool = True,
) -> float:
    """The mean over all silos' cases of each case's intersection over union, as MONAI's `MeanIoU` defines it. The
    arguments are those of `dice_by_case`."""
    return _by_case("iou_by_case", labels, predictions, num_classes, label, include_background, ignore_empty)


def auc(labels: Any, scores: Any, label: CurveLabel = None) -> float:
    """The area under the ROC curve.

    Without ``label``, the labels are 0 or 1, and ``scores`` are probabilities or logits of class 1. With it, ``scores``
    has a column of probabilities for each of up to 100 classes, and a class is measured against the rest. ``label`` is
    that class, "macro" for the mean over the classes that occur, or "weighted" for that mean weighted by their sizes.
    """
    return _curve("auc", labels, scores) if label is None else _one_vs_rest("auc", labels, scores, label)


def average_precision(labels: Any, scores: Any, label: CurveLabel = None) -> float:
    """The area under the precision-recall curve, without interpolation. The arguments are those of `auc`."""
    name = "average_precision"
    return _curve(name, labels, scores) if label is None else _one_vs_rest(name, labels, scores, label)


def rmse(targets: Any, predictions: Any) -> float:
    """The root of the mean squared error."""
    _one_column("rmse", targets)
    return _errors("rmse", *_pair("rmse", targets, predictions))


def r2(targets: Any, predictions: Any) -> float:
    """The coefficient of determination of one target."""
    _one_column("r2", targets)
    return _errors("r2", *_pair("r2", targets, predictions))


def _error(name: str, text: str) -> ValueError:
    return ValueError(f"umbel.metrics.{name}: {text}")


def _one_column(name: str, labels: Any) -> None:
    """For a column of each label or target, scikit-learn averages over the columns. That is not the value of all cells
    together."""
    if np.squeeze(as_array(labels)).ndim == 2:
        remedy = "make one metric of each, or call .ravel() to measure all cells together"
        raise _error(name, f"the labels or targets have several columns; {remedy}")


def _not_one_hot(name: str, labels: Any) -> None:
    array = as_array(labels)
    for axis in (1, -1) if array.ndim > 1 else ():
        # The total is compared first, because that needs no memory.
        possible = array.shape[axis] > 1 and np.count_nonzero(array) * array.shape[axis] == array.size
        if possible and (np.count_nonzero(array, axis) == 1).all() and array.max() == 1:
            remedy = f"give classes, as by .argmax({axis}), or the channel of one class"
            raise _error(name, f"the labels are one-hot; {remedy}")


def _numbers(name: str, values: Any) -> Array:
    """Returns the values as an array. One of numbers is not copied."""
    try:
        array = as_array(values)
        return array.astype(np.float64) if array.dtype.kind in "OSU" else array
    except (TypeError, ValueError):
        raise _error(name, "give numbers, and classes as integers from 0") from None


def _same_shape(name: str, labels: Any, outputs: Any) -> tuple[Array, Array]:
    one, other = (np.squeeze(_numbers(name, it)) for it in (labels, outputs))
    if one.shape != other.shape:
        remedy = "give one value for each label, such as scores[:, 1] or scores.argmax(1)"
        remedy += ', or label="macro" for a column of each class' if name in pooled.CURVES else ""
        raise _error(name, f"the shapes are {one.shape} and {other.shape}; {remedy}")
    if not one.size:
        raise _error(name, NOT_FINITE)
    return one, other


def _pair(name: str, labels: Any, outputs: Any) -> tuple[Floats, Floats]:
    one, other = (it.astype(np.float64).ravel() for it in _same_shape(name, labels, outputs))
    if not (np.isfinite(one).all() and np.isfinite(other).all()):
        raise _error(name, NOT_FINITE)
    return one, other


def _no_classes(name: str, count: int, remedy: str) -> ValueError:
    return _error(name, f"classes have to be integers from 0 to {count - 1}; {remedy}")


def _classes(name: str, values: Floats, count: int, remedy: str) -> NDArray[np.int64]:
    if values.min() < 0 or values.max() >= count or (values % 1).any():
        raise _no_classes(name, count, remedy)
    return values.astype(np.int64)


def _counted(keys: NDArray[np.int64]) -> dict[int, float]:
    return dict(zip(*(it.tolist() for it in np.unique(keys, return_counts=True)), strict=True))


def _by_class(name: str, labels: Any, predictions: Any, label: Label) -> Pooled:
    kind = f"{name}:{1 if label is None else label}"
    if not pooled.BY_CLASS.fullmatch(kind):
        raise _error(name, f'label is {label!r}; give a class as an integer, "macro" or "foreground"')
    labels, count = _numbers(name, labels), 2 if label is None else CLASSES
    try:
        cells = confusion.count_pairs(*_same_shape(name, labels, predictions), count)
    except confusion.NotAClass as error:
        remedy = 'turn scores into classes, and with more than two, give label=CLASS or label="macro"'
        raise (_no_classes(name, count, remedy) if error.finite else _error(name, NOT_FINITE)) from None
    one_image = labels.ndim > 2 and len(labels) == 1
    if label in ("macro", "foreground") and not one_image and all(max(divmod(key, CLASSES)) < 2 for key in cells):
        _one_column(name, labels)
    _not_one_hot(name, labels)
    return Pooled.of(kind, dict(cells))


def _by_case(
    name: str, labels: Any, predictions: Any, classes: int, label: int | None, background: bool, ignore_empty: bool
) -> float:
    if not (isinstance(classes, int | np.integer) and 1 <= classes <= CLASSES):
        raise _error(name, f"num_classes is {classes!r}; give an integer from 1 to {CLASSES}")
    if label is not None and not (isinstance(label, int | np.integer) and 0 <= label < classes):
        raise _error(name, f"label is {label!r}; give a class from 0 to {classes - 1}, or none for the mean over them")
    chosen = slice(int(not background and classes > 1), None) if label is None else slice(label, label + 1)
    values = []
    for actual, predicted in zip(*_cases(name, labels, predictions, classes), strict=True):
        try:
            hits, labeled, found = confusion.overlaps(actual, predicted, classes)[:, chosen]
        except confusion.NotAClass:
            wanted = f"one channel has to hold classes from 0 to {max(1, classes - 1)}, and several only 0 and 1"
            raise _error(name, f"{wanted}; turn scores into classes, as by .argmax(1, keepdim=True)") from None
        part, whole = (2 * hits, labeled + found) if name == "dice_by_case" else (hits, labeled + found - hits)
        by_class = np.where(whole > 0, part / np.maximum(whole, 1), 1.0)[labeled > 0 if ignore_empty else ...]
        values.append(by_class.mean() if by_class.size else np.nan)
    return mean(values)


def _cases(name: str, labels: Any, predictions: Any, classes: int) -> tuple[Array, Array]:
    one, other = _numbers(name, labels), _numbers(name, predictions)
    has_channels = all(it.ndim > 2 and it.size and it.shape[1] in (1, classes) for it in (one, other))
    if not has_channels or (len(one), one.shape[2:]) != (len(other), other.shape[2:]):
        wanted = f"both need the axes (cases, channels, ...), with 1 or num_classes={classes} channels"
        remedy = "give a single mask as mask[None, None]"
        raise _error(name, f"the shapes are {one.shape} and {other.shape}; {wanted}; {remedy}")
    return one, other


def _curve(name: str, labels: Any, scores: Any) -> Pooled:
    flat, scores = _pair(name, labels, scores)
    _one_column(name, labels)
    _not_one_hot(name, labels)
    labels = _classes(name, flat, 2, "for one class against the rest, give labels == CLASS")
    made = Pooled.of(name, _counted(2 * pooled.bins_of(scores) + labels))
    made.coarse = abs(made - pooled.of_ranks(name, *_by_rank(labels, scores))) > TOLERANCE
    return made


def _by_rank(labels: Array, scores: Floats) -> tuple[Floats, Floats]:
    """Returns the numbers of negative and positive examples for each score, from the highest down, without bins."""
    ranks = np.unique(-scores, return_inverse=True)[1]
    negatives, positives = (np.bincount(ranks, labels == it).astype(np.float64) for it in (0, 1))
    return negatives, positives


def _one_vs_rest(name: str, labels: Any, scores: Any, label: CurveLabel) -> Pooled:
    labels, scores = (_numbers(name, it).astype(np.float64) for it in (labels, scores))
    if scores.ndim != 2 or labels.shape not in ((len(scores),), (len(scores), 1)) or scores.shape[1] < 2:
        remedy = "with label=, give one class and one row of probabilities for each example"
        raise _error(name, f"the shapes are {labels.shape} and {scores.shape}; {remedy}")
    if not (labels.size and np.isfinite(labels).all() and np.isfinite(scores).all()):
        raise _error(name, NOT_FINITE)
    count = scores.shape[1]
    labels = _classes(name, labels.ravel(), count, "give a column of probabilities for each class")
    if isinstance(label, int | np.integer) and 0 <= label < count:
        return _curve(name, labels == label, scores[:, label])
    if label not in ("macro", "weighted"):
        raise _error(name, f'label is {label!r}; give a class from 0 to {count - 1}, "macro" or "weighted"')
    kind = f"{name}:{label}:{count}"
    if not pooled.classes_of(kind):
        raise _error(name, f"there are {count} classes, and 100 is the limit; measure single ones, with label=CLASS")
    if scores.min() < 0 or scores.max() > 1 or abs(scores.sum(axis=1) - 1).max() > 0.02:  # allows for bfloat16
        raise _error(name, "each row of scores has to be probabilities whose sum is 1; apply softmax to logits")
    positive = labels[:, None] == np.arange(count)
    made = Pooled.of(kind, _counted((2 * pooled.bins_of(scores) + positive) * count + np.arange(count)))
    exact = pooled.one_vs_rest(kind, [_by_rank(*it) for it in zip(positive.T, scores.T, strict=True)])
    made.coarse = abs(made - exact) > TOLERANCE
    return made


def _errors(name: str, targets: Floats, predictions: Floats) -> Pooled:
    center = targets[0] + (targets - targets[0]).mean()  # exact for a constant target
    cells = (len(targets), np.square(targets - predictions).sum(), center, np.square(targets - center).sum())
    return Pooled.of(name, dict(enumerate(map(float, cells))))
