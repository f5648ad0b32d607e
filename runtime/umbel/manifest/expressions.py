"""Parses an expression of an analysis into a tree: a step's `where`, or a column's `compute`.

`checks.expressions` finds its faults before any silo is asked, and the silos evaluate the tree with
`umbel.tables.expressions`. An expression is never run as code.

From the loosest binding to the tightest, the grammar has ``or``, ``and``, the comparisons (with ``in``, ``not in``,
``is missing`` and ``is not missing``), ``+`` and ``-``, ``*`` and ``/``, the minus sign, and ``^``. The operands are
columns, numbers, levels in quotes, ``date('2020-01-31')``, calls of `FUNCTIONS`, and the `RESULTS` of earlier steps.
"""

import datetime
import functools
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from umbel.manifest.errors import shown
from umbel.manifest.formula import NotationError, Tokens

COMPARISONS = ("==", "!=", "<", "<=", ">", ">=")
MEMBERSHIPS = ("in", "not in")
# The number of arguments of each function. None stands for two or more.
FUNCTIONS = {
    **dict.fromkeys(("abs", "exp", "log", "sqrt", "year"), 1),
    "years": 2,
    "if": 3,
    **dict.fromkeys(("coalesce", "max", "min")),
}
RESULTS = ("mean", "predict", "sd")
MAX_NESTING = 16  # of parentheses and calls
MAX_ARITHMETIC = 100  # operators; with MAX_NESTING this bounds the depth of a tree, and so every recursion over it


@dataclass(frozen=True, slots=True)
class ColumnName:
    """A reference to a column of the analysis."""

    name: str


@dataclass(frozen=True, slots=True)
class Constant:
    """A number, a level in quotes, or a date."""

    value: float | str | datetime.date


@dataclass(frozen=True, slots=True)
class Operation:
    """An operator or a function, with its operands. For ``in``, the operands after the first are the list."""

    operator: str
    operands: tuple[Expression, ...]


@dataclass(frozen=True, slots=True, order=True)
class EarlierResult:
    """A reference to a result of an earlier step: a column's mean or SD, or a model's prediction.

    Attributes:
        step: The name of the earlier step.
    """

    function: str
    step: str
    column: str = ""

    def __str__(self) -> str:
        return f"{self.function}({self.step}, {self.column})" if self.column else f"{self.function}({self.step})"


Expression = ColumnName | Constant | Operation | EarlierResult


@functools.lru_cache(maxsize=1024)  # a silo evaluates the same text for every batch of rows
def parse_expression(text: str) -> Expression:
    """Parses an expression into a tree.

    Raises:
        NotationError: If the text is not a valid expression.
    """
    tokens = Tokens(text)
    expression = _Parser(tokens).expression()
    tokens.end(f"compare with {', '.join(COMPARISONS)}, in or not in, and join conditions with `and` or `or`")
    return expression


def columns_in(expression: Expression) -> Iterator[str]:
    """Yields the name of each column that the expression uses, as often as it occurs."""
    return (part.name for part in parts_of(expression) if isinstance(part, ColumnName))


def results_in(expression: Expression) -> Iterator[EarlierResult]:
    """Yields each result of a step that the expression uses, as often as it occurs."""
    return (part for part in parts_of(expression) if isinstance(part, EarlierResult))


def parts_of(expression: Expression) -> Iterator[Expression]:
    """Yields the expression and all expressions within it."""
    yield expression
    if isinstance(expression, Operation):
        for operand in expression.operands:
            yield from parts_of(operand)


class _Parser:
    """A recursive descent parser, with one method for each level of precedence."""

    def __init__(self, tokens: Tokens) -> None:
        self._tokens = tokens
        self._nesting = 0
        self._operators = 0

    def expression(self) -> Expression:
        return self._joined(lambda: self._joined(self._comparison, "and", "&"), "or", "|")

    def _joined(self, operand: Callable[[], Expression], word: str, sign: str) -> Expression:
        operands = [operand()]
        while self._tokens.take(word, sign):
            operands.append(operand())
        return Operation(word, tuple(operands)) if len(operands) > 1 else operands[0]

    def _comparison(self) -> Expression:
        tokens = self._tokens
        left = self._sum()
        operator = tokens.take(*COMPARISONS)
        if operator:
            return Operation(operator, (left, self._sum()))
        if tokens.take("is"):
            operator = "is not missing" if tokens.take("not") else "is missing"
            tokens.need("missing")
            return Operation(operator, (left,))
        operator = tokens.take("in", "not")
        if operator:
            if operator == "not":
                operator = f"not {tokens.need('in')}"
            tokens.need("[")
            values = [Constant(tokens.value())]
            while tokens.need(",", "]") == ",":
                values.append(Constant(tokens.value()))
            return Operation(operator, (left, *values))
        return left

    def _sum(self) -> Expression:
        left = self._product()
        while operator := self._operator("+", "-"):
            left = Operation(operator, (left, self._product()))
        return left

    def _product(self) -> Expression:
        left = self._signed()
        while operator := self._operator("*", "/"):
            left = Operation(operator, (left, self._signed()))
        return left

    def _signed(self) -> Expression:
        """Parses a minus sign and powers. As in R and Python, -a^2 is -(a^2), and a^b^c is a^(b^c)."""
        if not self._tokens.take("-"):
            base = self._operand()
            return Operation("^", (base, self._signed())) if self._operator("^", "**") else base
        if self._tokens.kind() == "number":  # a negative number is one constant, so that it can be a level
            number = self._tokens.number()
            if not self._operator("^", "**"):
                return Constant(-number)
            return Operation("negative", (Operation("^", (Constant(number), self._signed())),))
        self._count_operator()
        return Operation("negative", (self._signed(),))

    def _operator(self, *signs: str) -> str | None:
        sign = self._tokens.take(*signs)
        if sign:
            self._count_operator()
        return sign

    def _count_operator(self) -> None:
        self._operators += 1
        if self._operators > MAX_ARITHMETIC:
            raise NotationError(f"has more than {MAX_ARITHMETIC} operators", "compute a part in a column of its own")

    def _operand(self) -> Expression:
        tokens = self._tokens
        if tokens.kind() in ("number", "text"):
            return Constant(tokens.value())
        if tokens.take("("):
            inner = self._nested()
            tokens.need(")")
            return inner
        name = tokens.name("write a column, a number or a level in quotes there")
        if not tokens.take("("):
            return ColumnName(name)
        if name in RESULTS:
            return self._result(name)
        return self._date() if name == "date" else self._call(name)

    def _result(self, function: str) -> Expression:
        example = "predict(propensity)" if function == "predict" else f"{function}(baseline, age)"
        remedy = f"begin with the `name` of an earlier step, like {example}"
        step = self._tokens.name(remedy)
        column = ""
        if function != "predict":
            self._tokens.need(",", remedy=remedy)
            column = self._tokens.name()
        self._tokens.need(")")
        return EarlierResult(function, step, column)

    def _nested(self) -> Expression:
        self._nesting += 1
        if self._nesting > MAX_NESTING:
            raise NotationError("is nested too deeply", f"use at most {MAX_NESTING} levels of parentheses")
        inner = self.expression()
        self._nesting -= 1
        return inner

    def _call(self, name: str) -> Expression:
        if name not in FUNCTIONS:
            known = ", ".join(sorted([*FUNCTIONS, *RESULTS]))
            raise NotationError(f"{shown(name)} is not a function", f"use one of {known}")
        arguments = [self._nested()]
        while self._tokens.need(",", ")") == ",":
            arguments.append(self._nested())
        expected = FUNCTIONS[name]
        if len(arguments) != (expected or max(2, len(arguments))):
            given = f"{len(arguments)} argument{'s' if len(arguments) > 1 else ''}"
            raise NotationError(f"gives {name} {given}", f"pass {expected or '2 or more'}")
        return Operation(name, tuple(arguments))

    def _date(self) -> Expression:
        remedy = "write a date like date('2020-01-31'), and declare a column of dates with `date: true`"
        if self._tokens.kind() != "text":
            raise self._tokens.unexpected(remedy)
        text = str(self._tokens.value())
        self._tokens.need(")")
        try:
            return Constant(datetime.date.fromisoformat(text if re.fullmatch(r"\d{4}-\d\d-\d\d", text) else ""))
        except ValueError:
            raise NotationError(f"{shown(text)} is not a date", remedy) from None
