"""Evaluates a parsed expression on a batch of rows, with NumPy.

Every value is a float64, and NaN is missing. A date is its number of days since 1970. A condition is 1, 0 or missing,
with the logic of SQL and R: a comparison with a missing value is missing, but `or` is 1 if either side is, and `and` is
0 if either side is. The expression has passed `umbel.manifest.checks.expressions`.
"""

import datetime
import functools
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.errors import UmbelError
from umbel.manifest.expressions import ColumnName, Constant, EarlierResult, Expression, Operation
from umbel.tables.columns import Label
from umbel.tables.dates import FIRST_DAY, LAST_DAY, day_number

Values = NDArray[np.float64]
Mask = NDArray[np.bool_]

COMPARISONS: Mapping[str, Callable[..., Any]] = {
    "==": np.equal,
    "!=": np.not_equal,
    "<": np.less,
    "<=": np.less_equal,
    ">": np.greater,
    ">=": np.greater_equal,
}


class UndefinedValue(UmbelError):
    """The error for an expression that has no value in some row. ``position`` is the first such row of the batch."""

    def __init__(self, cause: str, position: int) -> None:
        super().__init__(cause)
        self.cause = cause
        self.position = position


def evaluate(
    expression: Expression,
    batch: Mapping[str, Values],
    levels: Mapping[str, Sequence[Label]],
    results: Mapping[EarlierResult, Values] | None = None,
) -> Values:
    """Returns the value in each row. Raises UndefinedValue.

    ``levels`` has the levels of each categorical column, whose values in ``batch`` are positions in that list.
    """
    rows = len(next(iter(batch.values())))
    with np.errstate(all="ignore"):
        return _Evaluator(batch, levels, results or {}, rows).values(expression, np.ones(rows, np.bool_))


class _Evaluator:
    """The evaluation of one batch. In each method, ``needed`` marks the rows whose result is used: `if` and `coalesce`
    may choose another operand in the others, so an undefined value is no error there."""

    def __init__(
        self,
        batch: Mapping[str, Values],
        levels: Mapping[str, Sequence[Label]],
        results: Mapping[EarlierResult, Values],
        rows: int,
    ) -> None:
        self._batch = batch
        self._levels = levels
        self._results = results
        self._rows = rows

    def values(self, expression: Expression, needed: Mask) -> Values:
        match expression:
            case ColumnName(name):
                return self._batch[name]
            case EarlierResult():
                return self._results[expression]
            case Constant(value):
                return np.full(self._rows, day_number(value) if isinstance(value, datetime.date) else float(value))
            case Operation(operator, operands):
                return self._operation(operator, operands, needed)

    def _operation(self, operator: str, operands: Sequence[Expression], needed: Mask) -> Values:
        if operator in (*COMPARISONS, "in", "not in"):
            return self._comparison(operator, operands, needed)
        if operator in ("and", "or"):
            return self._joined(float(operator == "or"), operands, needed)
        if operator == "if":
            test = self.values(operands[0], needed)
            yes = self.values(operands[1], needed & (test == 1))
            no = self.values(operands[2], needed & (test == 0))
            return np.where(test == 1, yes, np.where(test == 0, no, np.nan))
        if operator == "coalesce":
            first = np.full(self._rows, np.nan)
            for operand in operands:
                first = np.where(np.isnan(first), self.values(operand, needed & np.isnan(first)), first)
            return first
        arguments = [self.values(operand, needed) for operand in operands]
        if operator in ("is missing", "is not missing"):
            return np.asarray(np.isnan(arguments[0]) == (operator == "is missing"), np.float64)
        return _arithmetic(operator, arguments, needed)

    def _joined(self, decisive: float, operands: Sequence[Expression], needed: Mask) -> Values:
        """Evaluates a logical AND or OR in three-valued logic.

        One operand with the value ``decisive`` decides the result, and the later ones are not needed in that row.
        """
        decided = np.zeros(self._rows, np.bool_)
        unknown = np.zeros(self._rows, np.bool_)
        for operand in operands:
            values = self.values(operand, needed & ~decided)
            decided = decided | (values == decisive)
            unknown = unknown | np.isnan(values)
        return np.where(decided, decisive, np.where(unknown, np.nan, 1 - decisive))

    def _comparison(self, operator: str, operands: Sequence[Expression], needed: Mask) -> Values:
        labels = [label for operand in operands for label in self._labels(operand)]
        # Text is only ever tested for equality, so any numbering of the labels will do.
        codes = {label: float(code) for code, label in enumerate(labels)} if str in map(type, labels) else None
        left = self._comparable(operands[0], codes, needed)
        if operator in COMPARISONS:
            right = self._comparable(operands[1], codes, needed)
            return np.where(np.isnan(left) | np.isnan(right), np.nan, COMPARISONS[operator](left, right))
        listed = [codes[label] if codes else label for operand in operands[1:] for label in self._labels(operand)]
        return np.where(np.isnan(left), np.nan, np.isin(left, listed, invert=operator == "not in"))

    def _labels(self, operand: Expression) -> Sequence[Label]:
        if isinstance(operand, Constant) and not isinstance(operand.value, datetime.date):
            return [operand.value]
        return self._levels.get(operand.name, ()) if isinstance(operand, ColumnName) else ()

    def _comparable(self, operand: Expression, codes: Mapping[Label, float] | None, needed: Mask) -> Values:
        """Returns the operand's values, with each level as its number, or as its code if there are ``codes``."""
        numbers = [codes[label] if codes else float(label) for label in self._labels(operand)]
        if not numbers:
            return self.values(operand, needed)
        if isinstance(operand, Constant):
            return np.full(self._rows, numbers[0])
        positions = np.nan_to_num(self.values(operand, needed), nan=len(numbers)).astype(np.intp)
        return np.array([*numbers, np.nan])[positions]


def _calendar(days: Values) -> tuple[Values, Values]:
    """Returns the year, and a number that orders the days within a year. Both are NaN outside the years 1 to 9999."""
    valid = (days >= FIRST_DAY) & (days <= LAST_DAY)
    dates = np.floor(np.where(valid, days, 0)).astype(np.int64).astype("datetime64[D]")
    months = dates.astype("datetime64[M]")
    year, month = np.divmod(months.astype(np.int64), 12)
    day = (dates - months).astype(np.int64)
    return np.where(valid, year + 1970, np.nan), np.where(valid, 31 * month + day, np.nan)


def _completed_years(start: Values, end: Values) -> Values:
    """Counts as an age is counted. For a start on February 29, a year without that day is completed on March 1."""
    (first_year, first_day) = _calendar(start)
    (last_year, last_day) = _calendar(end)
    return np.asarray(last_year - first_year - (last_day < first_day))


ARITHMETIC: Mapping[str, Callable[..., Any]] = {
    "+": np.add,
    "-": np.subtract,
    "*": np.multiply,
    "/": np.divide,
    "^": np.power,
    "negative": np.negative,
    "abs": np.abs,
    "exp": np.exp,
    "log": np.log,
    "sqrt": np.sqrt,
    "min": lambda *arguments: functools.reduce(np.minimum, arguments),
    "max": lambda *arguments: functools.reduce(np.maximum, arguments),
    "year": lambda days: _calendar(days)[0],
    "years": _completed_years,
}
CAUSES = {
    "^": "a power that is undefined or too large",
    "log": "the logarithm of a number that is not above 0",
    "sqrt": "the square root of a negative number",
    **dict.fromkeys(("year", "years"), "a date outside the years 1 to 9999"),
}


def _arithmetic(operator: str, arguments: Sequence[Values], needed: Mask) -> Values:
    """Applies an arithmetic operator. The result is missing wherever an argument is, even for NaN^0.

    Raises:
        UndefinedValue: The result is not finite in a needed row.
    """
    result = ARITHMETIC[operator](*arguments)
    missing = np.isnan(arguments).any(axis=0)
    undefined = ~np.isfinite(result) & ~missing
    if (undefined & needed).any():
        position = int(np.argmax(undefined & needed))
        by_zero = operator == "/" and arguments[1][position] == 0
        cause = "a division by zero" if by_zero else CAUSES.get(operator, "a number that is too large")
        raise UndefinedValue(cause, position)
    return np.where(missing | undefined, np.nan, result)
