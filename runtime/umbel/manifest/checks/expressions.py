"""Finds the faults of an expression from the declared columns alone, so that no silo has to be asked.

Every part of an expression has one kind, and an operator accepts only kinds for which it has a meaning. That keeps a
date from being averaged, and the position of a level from being used as a number.
"""

import datetime
from collections.abc import Mapping, Sequence
from typing import Literal

from umbel.manifest.errors import nearest, shown
from umbel.manifest.expressions import (
    COMPARISONS,
    MEMBERSHIPS,
    ColumnName,
    Constant,
    EarlierResult,
    Expression,
    Operation,
    columns_in,
    parse_expression,
    results_in,
)
from umbel.manifest.fields.analysis import Column
from umbel.manifest.formula import NotationError

Kind = Literal["number", "date", "condition", "levels", "text"]
# The kind of the result for each combination of kinds that has a date. All other arithmetic is on numbers.
WITH_DATES: Mapping[tuple[str, ...], Kind] = {
    ("-", "date", "date"): "number",
    ("-", "date", "number"): "date",
    ("+", "date", "number"): "date",
    ("+", "number", "date"): "date",
    ("year", "date"): "number",
    ("years", "date", "date"): "number",
}
FOR_DATES = "subtract two dates to get days, or use years(start, end) or year(date)"


def check_filter(text: str, columns: Mapping[str, Column]) -> None:
    """Checks a step's `where`. Raises NotationError."""
    if _kind_of(text, columns) != "condition":
        raise NotationError("is not a condition", "write a comparison, like age >= 50")


def check_computed(column: Column, columns: Mapping[str, Column]) -> None:
    """Checks a column's `compute`. Raises NotationError."""
    kind = _kind_of(column.compute or "", columns)
    if kind == "levels":
        raise NotationError("is a column with levels", "to copy one, declare it again with `from`")
    if kind == "date" and not column.date:
        raise NotationError("gives a date", "add `date: true` to the column")
    if kind != "date" and column.date:
        raise NotationError("does not give a date", "remove `date: true` from the column")


def _kind_of(text: str, columns: Mapping[str, Column]) -> Kind:
    expression = parse_expression(text)
    if not any(columns_in(expression)) and not any(results_in(expression)):
        raise NotationError("uses no column", "name a column, without quotes")
    return _Kinds(columns).of(expression)


class _Kinds:
    """The rules that give each part of an expression its kind. They raise NotationError."""

    def __init__(self, columns: Mapping[str, Column]) -> None:
        self._columns = columns

    def of(self, expression: Expression) -> Kind:
        match expression:
            case Constant(value):
                return "text" if isinstance(value, str) else "date" if isinstance(value, datetime.date) else "number"
            case ColumnName(name):
                if name not in self._columns:
                    remedy = nearest(name, list(self._columns))
                    raise NotationError(f"{shown(name)} is not in spec.analysis.columns", remedy)
                return "levels" if self._columns[name].categories else "date" if self._columns[name].date else "number"
            case EarlierResult():
                return "number"
            case Operation(operator, operands):
                return self._operation(operator, operands)

    def _operation(self, operator: str, operands: Sequence[Expression]) -> Kind:
        if operator in (*COMPARISONS, *MEMBERSHIPS):
            for other in operands[1:]:
                self._compared(operator, operands[0], other)
        elif operator in ("and", "or"):
            for operand in operands:
                self._condition(operator, operand)
        elif operator.startswith("is "):
            if self.of(operands[0]) == "text":
                raise NotationError("asks whether text in quotes is missing", "name a column, without quotes")
        elif operator == "if":
            self._condition(operator, operands[0])
            return self._chosen(operator, operands[1:])
        elif operator in ("coalesce", "min", "max"):
            return self._chosen(operator, operands)
        else:
            return self._arithmetic(operator, [self._quantity(operand) for operand in operands])
        return "condition"

    def _condition(self, operator: str, operand: Expression) -> None:
        if self.of(operand) != "condition":
            raise NotationError(f"`{operator}` needs a condition", "write a whole comparison, like age >= 50")

    def _quantity(self, operand: Expression) -> Kind:
        """Returns "number" or "date". A condition counts as the number 0 or 1."""
        kind = self.of(operand)
        if kind == "text":
            raise NotationError("computes with text", "write a number, or a date like date('2020-01-31')")
        if kind == "levels":
            assert isinstance(operand, ColumnName)
            remedy = f"compare it with a level, like {operand.name} == {self._levels(operand)[0]!r}"
            raise NotationError(f"computes with {shown(operand.name)}, which has levels", remedy)
        return "number" if kind == "condition" else kind

    def _chosen(self, operator: str, operands: Sequence[Expression]) -> Kind:
        kinds = {self._quantity(operand) for operand in operands}
        if len(kinds) > 1:
            raise NotationError(f"gives {operator} both dates and numbers", "use only one of the two")
        return kinds.pop()

    def _arithmetic(self, operator: str, kinds: Sequence[Kind]) -> Kind:
        kind = WITH_DATES.get((operator, *kinds))
        if kind:
            return kind
        if operator in ("year", "years"):
            raise NotationError(f"gives {operator} a number", "use columns that have `date: true`")
        if "date" in kinds:
            raise NotationError(f"uses `{operator}` on a date", FOR_DATES)
        return "number"

    def _levels(self, operand: Expression) -> tuple[float | str, ...]:
        declared = isinstance(operand, ColumnName) and self._columns.get(operand.name)
        return declared.categories if declared else ()

    def _compared(self, operator: str, left: Expression, right: Expression) -> None:
        if self._levels(right) and not self._levels(left):
            left, right = right, left
        if isinstance(right, ColumnName) and right.name not in self._columns and right.name in self._levels(left):
            fault = f"{shown(right.name)} is not in spec.analysis.columns"
            raise NotationError(fault, f"write a level in quotes, like {right.name!r}")
        kinds = {self.of(left), self.of(right)}
        if "date" in kinds:
            if len(kinds) > 1:
                raise NotationError("compares a date with something else", "write a date like date('2020-01-31')")
        elif self._levels(left):
            self._compared_with_levels(operator, left, right)
        elif "text" in kinds:
            numbers = f"the numbers of {shown(left.name)}" if isinstance(left, ColumnName) else "a value"
            raise NotationError(f"compares {numbers} with text", "write a number")

    def _compared_with_levels(self, operator: str, left: Expression, right: Expression) -> None:
        assert isinstance(left, ColumnName)
        name = shown(left.name)
        levels = self._levels(left)
        ordered = operator[0] in "<>"
        for operand in (left, right) if ordered else ():
            if isinstance(operand, ColumnName) and any(isinstance(level, str) for level in self._levels(operand)):
                fault = f"the levels of {shown(operand.name)} are text, which has no order"
                raise NotationError(fault, "use ==, != or in")
        if isinstance(right, Constant):
            if ordered and isinstance(right.value, str):
                raise NotationError(f"compares the numbers of {name} with text", "write a number")
            if not ordered and right.value not in levels:
                remedy = f"use one of {', '.join(map(repr, levels))}"
                raise NotationError(f"{shown(right.value)} is not a level of {name}", remedy)
        elif self._levels(right):
            if not ordered and not {*levels} & {*self._levels(right)}:
                raise NotationError(f"compares {name} with a column that has none of its levels", "list them alike")
        elif any(isinstance(level, str) for level in levels):
            raise NotationError(f"compares the levels of {name}, which are text, with numbers", "use a level in quotes")
