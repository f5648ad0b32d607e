"""Checks the input of the functions in `umbel.metrics`, and reduces it to the counts and sums that a silo sends.

``name`` is always the public function's name, with which each error begins.
"""

from __future__ import annotations

from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray

from umbel.errors import UmbelError
from umbel.sdk import confusion, pooled
from umbel.sdk.arrays import as_array
from umbel.sdk.pooled import CLASSES, Floats, Pooled
from umbel.tensors.layout import Array

Label = int | Literal["macro", "foreground"] | None
CurveLabel = int | Literal["macro", "weighted"] | None

SCAN_AXES = 4  # cases, and three of space
NOT_FINITE = "there are no values, or one is not finite"


class NotFinite(UmbelError, ValueError):
    """A metric has got a NaN or an infinity. Under DP-SGD, that must not fail the evaluation of the other examples."""


def _not_finite(name: str) -> NotFinite:
    return NotFinite(f"umbel.metrics.{name}: {NOT_FINITE}")


def input_error(name: str, text: str) -> ValueError:
    return ValueError(f"umbel.metrics.{name}: {text}")


def require_one_column(name: str, labels: Any) -> None:
    """For a column of each label or target, scikit-learn averages over the columns. That is not the value of all cells
    together."""
    if np.squeeze(as_array(labels)).ndim == 2:
        remedy = "make one metric of each, or call .ravel() to measure all cells together"
        raise input_error(name, f"the labels or targets have several columns; {remedy}")


def _not_one_hot(name: str, labels: Any) -> None:
    array = as_array(labels)
    for axis in (1, -1) if array.ndim > 1 else ():
        # The total is compared first, because that needs no memory.
        possible = array.shape[axis] > 1 and np.count_nonzero(array) * array.shape[axis] == array.size
        if possible and (np.count_nonzero(array, axis) == 1).all() and array.max() == 1:
            remedy = f"give classes, as by .argmax({axis}), or the channel of one class"
            raise input_error(name, f"the labels are one-hot; {remedy}")


def as_numbers(name: str, values: Any) -> Array:
    """Returns the values as an array. One of numbers is not copied."""
    try:
        array = as_array(values)
        return array.astype(np.float64) if array.dtype.kind in "OSU" else array
    except (TypeError, ValueError):
        raise input_error(name, "give numbers, and classes as integers from 0") from None


def _same_shape(name: str, labels: Any, outputs: Any) -> tuple[Array, Array]:
    one, other = (np.squeeze(as_numbers(name, array)) for array in (labels, outputs))
    if one.shape != other.shape:
        remedy = "give one value for each label, such as scores[:, 1] or scores.argmax(1)"
        remedy += ', or label="macro" for a column of each class' if name in pooled.CURVES else ""
        raise input_error(name, f"the shapes are {one.shape} and {other.shape}; {remedy}")
    if not one.size:
        raise input_error(name, NOT_FINITE)
    return one, other


def flat_pair(name: str, labels: Any, outputs: Any) -> tuple[Floats, Floats]:
    one, other = (array.astype(np.float64).ravel() for array in _same_shape(name, labels, outputs))
    if not (np.isfinite(one).all() and np.isfinite(other).all()):
        raise _not_finite(name)
    return one, other


def _no_classes(name: str, count: int, remedy: str) -> ValueError:
    return input_error(name, f"classes have to be integers from 0 to {count - 1}; {remedy}")


def _classes(name: str, values: Floats, count: int, remedy: str) -> NDArray[np.int64]:
    if values.min() < 0 or values.max() >= count or (values % 1).any():
        raise _no_classes(name, count, remedy)
    return values.astype(np.int64)


def _counted(keys: NDArray[np.int64]) -> dict[int, float]:
    return dict(zip(*(array.tolist() for array in np.unique(keys, return_counts=True)), strict=True))


def by_class(name: str, labels: Any, predictions: Any, label: Label) -> Pooled:
    kind = f"{name}:{1 if label is None else label}"
    if not pooled.BY_CLASS.fullmatch(kind):
        raise input_error(name, f'label is {label!r}; give a class as an integer, "macro" or "foreground"')
    labels = as_numbers(name, labels)
    count = 2 if label is None else CLASSES
    try:
        cells = confusion.count_pairs(*_same_shape(name, labels, predictions), count)
    except confusion.NotAClass as error:
        remedy = 'turn scores into classes, and with more than two, give label=CLASS or label="macro"'
        raise (_no_classes(name, count, remedy) if error.finite else _not_finite(name)) from None
    one_image = labels.ndim > 2 and len(labels) == 1
    binary_mean = label in ("macro", "foreground") and all(max(divmod(key, CLASSES)) < 2 for key in cells)
    if binary_mean and not one_image:
        require_one_column(name, labels)
    _not_one_hot(name, labels)
    if binary_mean and labels.ndim > SCAN_AXES and min(labels.shape[1:]) > 1:
        remedy = "make one metric of each channel, as of labels[:, 0], or use dice_by_case"
        raise input_error(name, f"the masks have channels, and {label!r} is a mean over classes; {remedy}")
    return Pooled.of(kind, dict(cells))


def by_case(
    name: str, labels: Any, predictions: Any, classes: int, label: int | None, background: bool, ignore_empty: bool
) -> list[float]:
    """Returns the value of each case, or NaN if none of its classes counts."""
    if not (isinstance(classes, int | np.integer) and 1 <= classes <= CLASSES):
        raise input_error(name, f"num_classes is {classes!r}; give an integer from 1 to {CLASSES}")
    if label is not None and not (isinstance(label, int | np.integer) and 0 <= label < classes):
        raise input_error(
            name, f"label is {label!r}; give a class from 0 to {classes - 1}, or none for the mean over them"
        )
    chosen = slice(int(not background and classes > 1), None) if label is None else slice(label, label + 1)
    values = []
    for actual, predicted in zip(*_cases(name, labels, predictions, classes), strict=True):
        try:
            hits, labeled, found = confusion.overlaps(actual, predicted, classes)[:, chosen]
        except confusion.NotAClass:
            wanted = f"one channel has to hold classes from 0 to {max(1, classes - 1)}, and several only 0 and 1"
            raise input_error(name, f"{wanted}; turn scores into classes, as by .argmax(1, keepdim=True)") from None
        part, whole = (2 * hits, labeled + found) if name == "dice_by_case" else (hits, labeled + found - hits)
        ratios = np.where(whole > 0, part / np.maximum(whole, 1), 1.0)[labeled > 0 if ignore_empty else ...]
        values.append(ratios.mean() if ratios.size else np.nan)
    return values


def _cases(name: str, labels: Any, predictions: Any, classes: int) -> tuple[Array, Array]:
    one = as_numbers(name, labels)
    other = as_numbers(name, predictions)
    has_channels = all(array.ndim > 2 and array.size and array.shape[1] in (1, classes) for array in (one, other))
    if not has_channels or (len(one), one.shape[2:]) != (len(other), other.shape[2:]):
        wanted = f"both need the axes (cases, channels, ...), with 1 or num_classes={classes} channels"
        remedy = "give a single mask as mask[None, None]"
        raise input_error(name, f"the shapes are {one.shape} and {other.shape}; {wanted}; {remedy}")
    return one, other


def curve(name: str, labels: Any, scores: Any) -> Pooled:
    flat, scores = flat_pair(name, labels, scores)
    require_one_column(name, labels)
    _not_one_hot(name, labels)
    labels = _classes(name, flat, 2, "for one class against the rest, give labels == CLASS")
    return Pooled.of(name, _counted(2 * pooled.bins_of(scores) + labels))


def one_vs_rest(name: str, labels: Any, scores: Any, label: CurveLabel) -> Pooled:
    labels, scores = (as_numbers(name, array).astype(np.float64) for array in (labels, scores))
    if scores.ndim != 2 or labels.shape not in ((len(scores),), (len(scores), 1)) or scores.shape[1] < 2:
        remedy = "with label=, give one class and one row of probabilities for each example"
        raise input_error(name, f"the shapes are {labels.shape} and {scores.shape}; {remedy}")
    if not (labels.size and np.isfinite(labels).all() and np.isfinite(scores).all()):
        raise _not_finite(name) if labels.size else input_error(name, NOT_FINITE)
    count = scores.shape[1]
    labels = _classes(name, labels.ravel(), count, "give a column of probabilities for each class")
    if isinstance(label, int | np.integer) and 0 <= label < count:
        return curve(name, labels == label, scores[:, label])
    if label not in ("macro", "weighted"):
        raise input_error(name, f'label is {label!r}; give a class from 0 to {count - 1}, "macro" or "weighted"')
    kind = f"{name}:{label}:{count}"
    if not pooled.classes_of(kind):
        raise input_error(
            name, f"there are {count} classes, and 100 is the limit; measure single ones, with label=CLASS"
        )
    if scores.min() < 0 or scores.max() > 1 or abs(scores.sum(axis=1) - 1).max() > 0.02:  # allows for bfloat16
        raise input_error(name, "each row of scores has to be probabilities whose sum is 1; apply softmax to logits")
    positive = labels[:, None] == np.arange(count)
    return Pooled.of(kind, _counted((2 * pooled.bins_of(scores) + positive) * count + np.arange(count)))


def squared_errors(name: str, targets: Floats, predictions: Floats) -> Pooled:
    center = targets[0] + (targets - targets[0]).mean()  # exact for a constant target
    cells = (len(targets), np.square(targets - predictions).sum(), center, np.square(targets - center).sum())
    return Pooled.of(name, dict(enumerate(map(float, cells))))
