"""Checks the arguments of the partitioners, and numbers the labels."""

import math
import operator
from collections.abc import Sized
from typing import Any

import numpy as np
from numpy.typing import ArrayLike, NDArray

from umbel.errors import UmbelError

Whole = NDArray[np.integer[Any]]


class PartitionError(UmbelError, ValueError):
    """The error for data that cannot be split as asked. Its text says which argument is wrong and what would be right.

    Example:
        >>> try:
        ...     umbel.partition.iid(range(3), parts=5)
        ... except umbel.partition.PartitionError as error:
        ...     print(error)
        5 parts of 1 or more rows need 5 rows, but there are 3; use fewer parts
    """


def numbered(name: str, labels: ArrayLike) -> tuple[Whole, NDArray[Any]]:
    """Returns the number of each row's label, and the labels by number. They are sorted, so that their numbers do not
    depend on the order of the rows."""
    values = np.asarray(labels)
    if values.ndim != 1:
        raise PartitionError(
            f"{name} must be one column with a value for each row, like frame['label']; "
            f"this has the shape {values.shape}"
        )
    if not len(values):
        raise PartitionError(f"{name} is empty; it must have a value for each row")
    missing = np.flatnonzero(_missing(labels, values))
    if len(missing):
        raise PartitionError(
            f"{name} has missing values: {len(missing):,}, the first in row {missing[0]}; remove these rows, or "
            "assign them a separate value"
        )
    try:
        distinct, numbers = np.unique(values, return_inverse=True)
    except TypeError as error:
        raise PartitionError(
            f"{name} must be all numbers or all strings, so that they can be sorted: {error}"
        ) from error
    return numbers.astype(np.int64), distinct


def _missing(labels: Any, values: NDArray[Any]) -> NDArray[np.bool_]:
    if hasattr(labels, "isna"):  # a pandas Series knows more kinds of missing values than NumPy
        return np.asarray(labels.isna(), bool)
    if values.dtype.kind == "O":
        return np.array([value is None or (isinstance(value, float) and math.isnan(value)) for value in values], bool)
    return np.isnan(values) if values.dtype.kind in "fcmM" else np.zeros(len(values), bool)


def length(data: Sized) -> int:
    try:
        return len(data)
    except TypeError:
        raise PartitionError(
            f"data must have a length, like an array or a DataFrame, not be {data!r}; for a number of rows, pass "
            "range(rows)"
        ) from None


def whole(name: str, value: int, least: int, most: int | None = None) -> int:
    try:
        number = operator.index(value)
    except TypeError:
        number = least - 1
    if number < least or (most is not None and number > most):
        bounds = f"{least} or more" if most is None else f"from {least} to {most}"
        raise PartitionError(f"{name} must be an integer, {bounds}, not {value!r}")
    return number


def concentration(alpha: float) -> float:
    """Checks the parameter of a Dirichlet distribution. Beyond the bounds, rounding would decide about rows."""
    try:
        number = float(alpha)
    except TypeError, ValueError:
        number = math.nan
    if not 1e-6 <= number <= 1e6:
        raise PartitionError(f"alpha must be a number from 0.000001 (most unequal) to 1,000,000 (equal), not {alpha!r}")
    return number


def enough(rows: int, parts: int, each: int, remedy: str) -> None:
    if rows < parts * each:
        raise PartitionError(
            f"{parts:,} parts of {each:,} or more rows need {parts * each:,} rows, but there are {rows:,}; {remedy}"
        )
