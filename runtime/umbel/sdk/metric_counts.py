"""Checks the input of the functions in `umbel.metrics`, and reduces it to the counts and sums that a silo sends.

``name`` is always the public function's name, with which each error begins.
"""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray

from umbel.errors import UmbelError
from umbel.sdk import confusion
from umbel.sdk.arrays import as_array
from umbel.sdk.concordance import estimate_concordance
from umbel.sdk.delong import estimate_auc
from umbel.sdk.metric_kinds import curves
from umbel.sdk.metric_kinds.base import Floats
from umbel.sdk.metric_kinds.histogram import bins_of
from umbel.sdk.metric_kinds.layouts import CLASSES
from umbel.sdk.metric_kinds.numbers import MAX_NUMBER, ConcordanceDifference, RatioOfSums, StratifiedAuc
from umbel.sdk.metric_kinds.ratios import ClassRatio
from umbel.sdk.metric_kinds.registry import find_kind
from umbel.sdk.pooled import MEAN, Pooled
from umbel.tensors.layout import Array

Label = int | Literal["macro", "foreground"] | None
CurveLabel = int | Literal["macro", "weighted"] | None

MAX_TOTAL_ROWS = 2**24  # that a ratio's single total counts as, so that their sum stays an exact float
SCAN_AXES = 4  # cases, and three of space
NOT_FINITE = "a value is not finite; drop such examples"
MULTI_LABEL_METRICS = (*curves.MEASURES, "precision", "recall", "f1")

_is_subset = ContextVar("is_subset", default=False)


class NotFinite(UmbelError, ValueError):
    """A metric has got a NaN or an infinity. Under DP-SGD, that must not fail the evaluation of the other examples."""


def not_finite(name: str) -> NotFinite:
    return NotFinite(f"umbel.metrics.{name}: {NOT_FINITE}")


def input_error(name: str, text: str) -> ValueError:
    return ValueError(f"umbel.metrics.{name}: {text}")


def _suggest_multilabel(name: str) -> str:
    return "; for the mean over labels that each have a column, pass multilabel=True" * (name in MULTI_LABEL_METRICS)


@contextmanager
def measuring_subsets() -> Iterator[None]:
    """Skips the checks for columns, channels and one-hot labels, for rows of arrays that have passed them as a whole.

    A few rows can look like one of those mistakes by chance.
    """
    token = _is_subset.set(True)
    try:
        yield
    finally:
        _is_subset.reset(token)


def require_one_column(name: str, labels: Any) -> None:
    """For a column of each label or target, scikit-learn averages over the columns. That is not the value of all cells
    together."""
    if not _is_subset.get() and np.squeeze(as_array(labels)).ndim == 2:
        remedy = "report one metric per column, or call .ravel() to measure all cells together"
        raise input_error(name, f"the labels or targets have several columns; {remedy}{_suggest_multilabel(name)}")


def _not_one_hot(name: str, labels: Any) -> None:
    array = as_array(labels)
    for axis in (1, -1) if array.ndim > 1 and array.size and not _is_subset.get() else ():
        # The total is compared first, because that needs no memory.
        possible = array.shape[axis] > 1 and np.count_nonzero(array) * array.shape[axis] == array.size
        if possible and (np.count_nonzero(array, axis) == 1).all() and array.max() == 1:
            remedy = f"pass class indices, for example with .argmax({axis}), or the channel of one class"
            raise input_error(name, f"the labels are one-hot; {remedy}{_suggest_multilabel(name)}")


def as_numbers(name: str, values: Any) -> Array:
    """Returns the values as an array. One of numbers is not copied."""
    try:
        if isinstance(values, list | tuple) and values and hasattr(values[0], "detach"):  # as from `list.extend`
            values = [as_array(tensor) for tensor in values]
        array = as_array(values)
        return array.astype(np.float64) if array.dtype.kind in "OSU" else array
    except TypeError, ValueError:
        raise input_error(name, "pass numbers, and encode classes as integers starting at 0") from None


def _same_shape(name: str, labels: Any, outputs: Any) -> tuple[Array, Array]:
    one, other = (np.squeeze(as_numbers(name, array)) for array in (labels, outputs))
    if one.shape != other.shape:
        remedy = "pass one value per label, such as scores[:, 1] or scores.argmax(1)"
        remedy += ', or label="macro" for a column of each class' if name in curves.MEASURES else ""
        raise input_error(name, f"the shapes are {one.shape} and {other.shape}; {remedy}")
    return one, other


def flat_pair(name: str, labels: Any, outputs: Any) -> tuple[Floats, Floats]:
    one, other = (array.astype(np.float64, copy=False).ravel() for array in _same_shape(name, labels, outputs))
    if not (np.isfinite(one).all() and np.isfinite(other).all()):
        raise not_finite(name)
    return one, other


def _no_classes(name: str, count: int, remedy: str) -> ValueError:
    return input_error(name, f"classes must be integers from 0 to {count - 1}; {remedy}")


def _classes(name: str, values: Floats, count: int, remedy: str) -> NDArray[np.int64]:
    if values.min(initial=0) < 0 or values.max(initial=0) >= count or (np.floor(values) != values).any():
        raise _no_classes(name, count, remedy)
    return values.astype(np.int64)


def _count_keys(kind: str, keys: NDArray[np.int64]) -> Pooled:
    """Returns the metric whose cells say how often each key occurs."""
    if not keys.size:
        return Pooled.empty(kind)
    distinct, counts = np.unique(keys.astype(np.int32), return_counts=True)
    return Pooled.of(kind, dict(zip(distinct.tolist(), counts.tolist(), strict=True)))


def mean(values: Any, counts: Any, function: str = "mean") -> Pooled:
    numbers, sizes = (as_numbers(function, given).astype(np.float64) for given in (values, counts))
    if sizes.shape not in ((), numbers.shape) or not np.isfinite(sizes).all() or (sizes < 0).any() or (sizes % 1).any():
        raise input_error(function, "counts must be a non-negative integer, or one such integer per value")
    metric = _sum_values(numbers, sizes, function)
    is_mask = as_numbers(function, counts).dtype == bool
    metric.drops_values = not is_mask and bool(((sizes == 0) & (np.abs(numbers) > 0)).any())
    return metric


def _sum_values(numbers: Floats, sizes: Floats, function: str) -> Pooled:
    are_single = (sizes == 1).all()
    numbers = np.atleast_1d(numbers)
    sizes = np.where(np.isnan(numbers), 0, sizes)
    if not sizes.any():
        return Pooled.empty(MEAN)
    finite = np.isfinite(numbers)
    with np.errstate(over="ignore", invalid="ignore"):
        total = numbers[finite] @ sizes[finite]
        deviations = float(np.square(numbers[finite] - total / sizes.sum()).sum()) if are_single else None
    if not np.isfinite(total):
        raise input_error(function, "the sum of the values is too large for a float; scale them down")
    cells = (sizes.sum(), total, sizes[numbers == np.inf].sum(), sizes[numbers == -np.inf].sum())
    metric = Pooled.of(MEAN, dict(enumerate(map(float, cells))), deviations=deviations)
    metric.rows = int(sizes.reshape(len(sizes), -1).any(axis=1).sum())
    return metric


def perplexity(losses: Any, counts: Any) -> Pooled:
    loss = mean(losses, counts, "perplexity")
    metric = Pooled.of("perplexity", loss.cells) if loss.cells else Pooled.empty("perplexity")
    metric.rows = loss.rows
    return metric


def ratio(numerators: Any, denominators: Any) -> Pooled:
    name = RatioOfSums.pattern
    given = as_numbers(name, numerators), as_numbers(name, denominators)
    above, below = (np.atleast_1d(array).astype(np.float64) for array in given)
    if above.shape != below.shape:
        raise input_error(name, f"the shapes are {above.shape} and {below.shape}; pass one denominator per numerator")
    if not (np.isfinite(above).all() and np.isfinite(below).all()):
        raise not_finite(name)
    if (below < 0).any():
        raise input_error(name, "a denominator is negative; pass counts or amounts, such as each reference's words")
    if not above.size:
        return Pooled.empty(name)
    if max(np.abs(above).max(), below.max()) >= MAX_NUMBER:
        raise input_error(name, f"a value exceeds {MAX_NUMBER:g}; scale the values down")
    is_filled = below.reshape(len(below), -1).any(axis=1)
    # A single number is a total. Like the count of a mean, its denominator stands for the examples behind it.
    filled = is_filled.sum() if given[1].ndim else math.ceil(min(below[0], MAX_TOTAL_ROWS))
    cells = (filled, (~is_filled).sum(), above.sum(), below.sum())
    metric = Pooled.of(name, dict(enumerate(map(float, cells))))
    metric.rows = len(above)
    return metric


def by_class(name: str, labels: Any, predictions: Any, label: Label, *, multilabel: bool = False) -> Pooled:
    if multilabel:
        kind, truth, predicted = _read_multilabel(name, labels, predictions, label)
        predicted_classes = _classes(
            name, predicted, 2, "convert scores to predictions, for example with probabilities > 0.5"
        )
        return _count_keys(kind, 4 * np.arange(truth.shape[1]) + 2 * truth + predicted_classes)
    kind = f"{name}:{1 if label is None else label}"
    if not isinstance(find_kind(kind), ClassRatio):
        raise input_error(name, f'label is {label!r}; pass a class as an integer, "macro" or "foreground"')
    labels = as_numbers(name, labels)
    if not (labels.size or as_numbers(name, predictions).size):
        return Pooled.empty(kind)
    count = 2 if label is None else CLASSES
    try:
        cells = confusion.count_pairs(*_same_shape(name, labels, predictions), count)
    except confusion.NotAClass as error:
        remedy = 'convert scores to classes, and with more than two classes, pass label=CLASS or label="macro"'
        remedy += _suggest_multilabel(name) if labels.ndim == 2 else ""
        raise (_no_classes(name, count, remedy) if error.finite else not_finite(name)) from None
    one_image = labels.ndim > 2 and len(labels) == 1
    binary_mean = label in ("macro", "foreground") and all(max(divmod(key, CLASSES)) < 2 for key in cells)
    if binary_mean and not one_image:
        require_one_column(name, labels)
    _not_one_hot(name, labels)
    if binary_mean and labels.ndim > SCAN_AXES and min(labels.shape[1:]) > 1 and not _is_subset.get():
        remedy = "report one metric per channel, such as labels[:, 0], or use dice_by_case"
        raise input_error(name, f"the masks have channels, and {label!r} is a mean over classes; {remedy}")
    return Pooled.of(kind, dict(cells))


def by_case(
    name: str, labels: Any, predictions: Any, classes: int, label: int | None, background: bool, ignore_empty: bool
) -> list[float]:
    """Returns the value of each case, or NaN if none of its classes counts."""
    if not (isinstance(classes, int | np.integer) and 1 <= classes <= CLASSES):
        raise input_error(name, f"num_classes is {classes!r}; pass an integer from 1 to {CLASSES}")
    if label is not None and not (isinstance(label, int | np.integer) and 0 <= label < classes):
        raise input_error(
            name, f"label is {label!r}; pass a class from 0 to {classes - 1}, or omit it for the mean over classes"
        )
    chosen = slice(int(not background and classes > 1), None) if label is None else slice(label, label + 1)
    values = []
    for actual, predicted in zip(*_cases(name, labels, predictions, classes), strict=True):
        try:
            hits, labeled, found = confusion.overlaps(actual, predicted, classes)[:, chosen]
        except confusion.NotAClass:
            wanted = (
                f"a single channel must contain classes from 0 to {max(1, classes - 1)}, and multiple channels only 0 "
                "and 1"
            )
            raise input_error(
                name, f"{wanted}; convert scores to classes, for example with .argmax(1, keepdim=True)"
            ) from None
        part, whole = (2 * hits, labeled + found) if name == "dice_by_case" else (hits, labeled + found - hits)
        ratios = np.where(whole > 0, part / np.maximum(whole, 1), 1.0)[labeled > 0 if ignore_empty else ...]
        values.append(ratios.mean() if ratios.size else np.nan)
    return values


def _cases(name: str, labels: Any, predictions: Any, classes: int) -> tuple[Array, Array]:
    one = as_numbers(name, labels)
    other = as_numbers(name, predictions)
    if one.shape[:1] == other.shape[:1] == (0,):
        return one, other
    has_channels = all(array.ndim > 2 and array.size and array.shape[1] in (1, classes) for array in (one, other))
    if not has_channels or (len(one), one.shape[2:]) != (len(other), other.shape[2:]):
        wanted = f"both need the axes (cases, channels, ...), with 1 or num_classes={classes} channels"
        remedy = "pass a single mask as mask[None, None]"
        raise input_error(name, f"the shapes are {one.shape} and {other.shape}; {wanted}; {remedy}")
    return one, other


def _read_multilabel(
    name: str, labels: Any, outputs: Any, label: Label | CurveLabel
) -> tuple[str, NDArray[np.int64], Floats]:
    """Returns the metric's kind, and the labels and outputs with a column for each label."""
    if label not in (None, "macro"):
        remedy = "for a single label, pass its columns, such as labels[:, 0], without multilabel"
        raise input_error(name, f"multilabel=True gives the macro average, but label is {label!r}; {remedy}")
    truth, values = (as_numbers(name, array).astype(np.float64, copy=False) for array in (labels, outputs))
    if truth.shape == values.shape == (0,):
        truth = values = np.zeros((0, 1))
    if truth.ndim != 2 or truth.shape != values.shape:
        remedy = "with multilabel=True, both arrays need one row per example and one column per label"
        raise input_error(name, f"the shapes are {truth.shape} and {values.shape}; {remedy}")
    kind = f"{name}:labels:{truth.shape[1]}"
    if find_kind(kind) is None:
        limit = curves.MAX_COLUMNS if name in curves.MEASURES else 9999
        raise input_error(name, f"there are {truth.shape[1]} labels; pass 1 to {limit} columns")
    if not (np.isfinite(truth).all() and np.isfinite(values).all()):
        raise not_finite(name)
    return kind, _classes(name, truth, 2, "convert uncertain or soft labels to 0 or 1"), values


def area(name: str, labels: Any, scores: Any, label: CurveLabel, *, multilabel: bool) -> Pooled:
    if not multilabel:
        return _curve(name, labels, scores) if label is None else _one_vs_rest(name, labels, scores, label)
    kind, truth, scores = _read_multilabel(name, labels, scores, label)
    columns = truth.shape[1]
    bins = bins_of(scores) // curves.MultiLabelCurve.BIN_WIDTH
    return _count_keys(kind, (2 * bins + truth) * columns + np.arange(columns))


def _read_binary(name: str, labels: Any, scores: Any) -> tuple[NDArray[np.int64], Floats]:
    flat, scores = flat_pair(name, labels, scores)
    require_one_column(name, labels)
    _not_one_hot(name, labels)
    return _classes(name, flat, 2, "for one class against the rest, pass labels == CLASS"), scores


def _curve(name: str, labels: Any, scores: Any) -> Pooled:
    labels, scores = _read_binary(name, labels, scores)
    return _count_keys(name, 2 * bins_of(scores) + labels)


def _read_minus(name: str, outcomes: Any, minus: Any) -> Floats | None:
    """Returns the second model's predictions of a paired difference, if there are any."""
    if minus is None:
        return None
    expected, found = (np.squeeze(as_numbers(name, array)).shape for array in (outcomes, minus))
    if found != expected:
        remedy = "pass the second model's predictions for the same examples, in the same order"
        raise input_error(name, f"minus has the shape {found}, but the other arguments have {expected}; {remedy}")
    return flat_pair(name, outcomes, minus)[1]


def concordance(times: Any, events: Any, risks: Any, minus: Any) -> Pooled:
    name = "concordance"
    kind = name if minus is None else ConcordanceDifference.pattern
    require_one_column(name, times)
    _, events = flat_pair(name, times, events)
    minus = _read_minus(name, times, minus)
    times, risks = flat_pair(name, times, risks)
    if not np.isin(events, (0, 1)).all():
        raise input_error(name, "events must be 0 or 1; the arguments are times, events and risks")
    comparable, concordant, variance = estimate_concordance(times, events, risks, minus)
    # A silo without a pair must not count toward minCohort, or the pooled value could be that of one other silo.
    if not comparable:
        return Pooled.empty(kind)
    cells = dict(enumerate(map(float, (len(times), events.sum(), comparable, concordant))))
    # Unrounded, the variance's denominator would show each silo's pairs in the exact sum.
    return Pooled.of(kind, cells, deviations=float(math.ceil(variance)), value=concordant / comparable)


def stratified_auc(labels: Any, scores: Any, minus: Any) -> Pooled:
    name = "stratified_auc"
    kind = name if minus is None else f"{name}:difference"
    truth, scores = _read_binary(name, labels, scores)
    minus = _read_minus(name, labels, minus)
    positives = int(truth.sum())
    negatives = len(truth) - positives
    if min(positives, negatives) < 2:
        return Pooled.empty(kind)
    value, variance = estimate_auc(truth == 1, scores, minus)
    cells = StratifiedAuc.make_cells(positives=positives, negatives=negatives, value=value, variance=variance)
    return Pooled.of(kind, cells, value=value)


def _one_vs_rest(name: str, labels: Any, scores: Any, label: CurveLabel) -> Pooled:
    labels, scores = (as_numbers(name, array).astype(np.float64) for array in (labels, scores))
    if not (labels.size or scores.size):
        return Pooled.empty(name)
    if scores.ndim != 2 or labels.shape not in ((len(scores),), (len(scores), 1)) or scores.shape[1] < 2:
        remedy = "with label=, pass one class and one row of probabilities per example"
        raise input_error(
            name, f"the shapes are {labels.shape} and {scores.shape}; {remedy}{_suggest_multilabel(name)}"
        )
    if not (np.isfinite(labels).all() and np.isfinite(scores).all()):
        raise not_finite(name)
    count = scores.shape[1]
    labels = _classes(name, labels.ravel(), count, "pass one column of probabilities per class")
    if isinstance(label, int | np.integer) and 0 <= label < count:
        return _curve(name, labels == label, scores[:, label])
    if label not in ("macro", "weighted"):
        raise input_error(name, f'label is {label!r}; pass a class from 0 to {count - 1}, "macro" or "weighted"')
    kind = f"{name}:{label}:{count}"
    if count > curves.MAX_COLUMNS:
        raise input_error(
            name, f"there are {count} classes, and 100 is the limit; measure individual classes with label=CLASS"
        )
    if scores.min() < 0 or scores.max() > 1 or abs(scores.sum(axis=1) - 1).max() > 0.02:  # allows for bfloat16
        raise input_error(name, "each row of scores must be probabilities that sum to 1; apply softmax to logits")
    positive = labels[:, None] == np.arange(count)
    return _count_keys(kind, (2 * bins_of(scores) + positive) * count + np.arange(count))


def squared_errors(name: str, targets: Floats, predictions: Floats) -> Pooled:
    if not targets.size:
        return Pooled.empty(name)
    center = targets[0] + (targets - targets[0]).mean()  # exact for a constant target
    cells = (len(targets), np.square(targets - predictions).sum(), center, np.square(targets - center).sum())
    return Pooled.of(name, dict(enumerate(map(float, cells))))
