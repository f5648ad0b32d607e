"""Parses the formulas of an analysis into data. Nothing in them is ever evaluated as code.

A formula has R's notation, with a closed list of functions: ``y ~ a + b*c + log(d) + I(e^2) + spline(f, 40, 55, 70)``.
Filters and computed columns have a grammar of their own, in `umbel.manifest.expressions`, with the same tokens.
"""

import math
import re
from dataclasses import dataclass
from itertools import pairwise
from typing import Literal

from umbel.errors import UmbelError
from umbel.manifest.errors import shown

MAX_TERMS = 256
MAX_DEPTH = 8  # of parentheses
MAX_POWER = 5
KNOTS = range(3, 8)
FUNCTIONS = "use log(x), I(x^2), C(x) or spline(x, knot, knot, knot)"
_TOKEN = re.compile(
    r"""\s*(?:(?P<number>(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]+)?)|(?P<name>[^\W\d][\w.]*)|`(?P<quoted>[^`]+)`"""
    r"""|(?P<text>'[^']*'|"[^"]*")|(?P<sign>\*\*|[=!<>]=|\S))"""
)


class NotationError(UmbelError, ValueError):
    """A fault in a formula or an expression, with its remedy."""

    def __init__(self, fault: str, remedy: str) -> None:
        super().__init__(fault, remedy)
        self.fault = fault
        self.remedy = remedy


@dataclass(frozen=True, slots=True, order=True)
class Factor:
    """A column, or a function of a column.

    Attributes:
        arguments: The exponent of a power, or the knots of a spline.
    """

    column: str
    function: Literal["", "C", "log", "power", "spline"] = ""
    arguments: tuple[float, ...] = ()

    def __str__(self) -> str:
        if self.function == "power":
            return f"I({self.column}^{self.arguments[0]:g})"
        return f"{self.function}({self.column})" if self.function else self.column


Term = tuple[Factor, ...]  # a product; the empty one is the intercept


@dataclass(frozen=True, slots=True)
class Formula:
    """A parsed formula: its response, the terms on its right side, and whether it has an intercept."""

    response: Factor | None
    terms: tuple[Term, ...]
    intercept: bool

    @property
    def factors(self) -> tuple[Factor, ...]:
        """The factors of the right side, each once."""
        return tuple(dict.fromkeys(factor for term in self.terms for factor in term))


class Tokens:
    """The tokens of a formula or an expression that have not been consumed yet."""

    def __init__(self, text: str) -> None:
        self._left = [(str(it.lastgroup), it[str(it.lastgroup)]) for it in _TOKEN.finditer(text)][::-1]

    def kind(self) -> str | None:
        """Returns what the next token is: number, name, quoted, text or sign. Returns None at the end."""
        return self._left[-1][0] if self._left else None

    def take(self, *words: str) -> str | None:
        """Consumes the next token if it is one of ``words``."""
        if self._left and self._left[-1][0] != "quoted" and self._left[-1][1] in words:
            return self._left.pop()[1]
        return None

    def need(self, *words: str, remedy: str = "") -> str:
        found = self.take(*words)
        if found is None:
            raise self.unexpected(remedy or f"write {' or '.join(words)} there")
        return found

    def name(self, remedy: str = "write a column's name there, in `backticks` if it contains spaces or symbols") -> str:
        if not self._left or self._left[-1][0] not in ("name", "quoted"):
            raise self.unexpected(remedy)
        return self._left.pop()[1]

    def number(self, remedy: str = "write a number there") -> float:
        sign = -1 if self.take("-") else 1
        if not self._left or self._left[-1][0] != "number" or not math.isfinite(float(self._left[-1][1])):
            raise self.unexpected(remedy)
        return sign * float(self._left.pop()[1])

    def value(self) -> float | str:
        if self._left and self._left[-1][0] == "text":
            return self._left.pop()[1][1:-1]
        return self.number("write a number there, or a level in quotes")

    def end(self, remedy: str) -> None:
        if self._left:
            raise self.unexpected(remedy)

    def unexpected(self, remedy: str) -> NotationError:
        return NotationError(
            f"did not expect {shown(self._left[-1][1])}" if self._left else "ends unexpectedly", remedy
        )


def parse_formula(text: str) -> Formula:
    """Parses ``response ~ terms``, or the terms alone. Raises NotationError."""
    tokens = Tokens(text)
    response = None
    if "~" in re.sub("`[^`]*`", "", text) and not tokens.take("~"):
        response = _factor(tokens)
        tokens.need("~", remedy="write one column before the ~")
    terms = _sum(tokens, [()], 0)
    tokens.end("join terms with +, : or *, and write a power as I(x^2)")
    return Formula(response, tuple(sorted((it for it in terms if it), key=len)), () in terms)


def parse_factor(text: str) -> Factor:
    """Parses one column, or a function of one. Raises NotationError."""
    tokens = Tokens(text)
    factor = _factor(tokens)
    tokens.end("write one column, or log(column)")
    return factor


def _sum(tokens: Tokens, terms: list[Term], depth: int) -> list[Term]:
    sign: str | None = tokens.take("-") or "+"
    while sign:
        constant = tokens.take("0", "1")
        if constant:
            adds = (constant == "1") == (sign == "+")
            named = list[Term]([()])
        else:
            adds = sign == "+"
            named = _crossed(tokens, depth)
        removed = [set(it) for it in named]
        terms = _distinct(terms + named) if adds else [it for it in terms if set(it) not in removed]
        sign = tokens.take("+", "-")
    return terms


def _crossed(tokens: Tokens, depth: int) -> list[Term]:
    terms = _product(tokens, depth)
    while tokens.take("*"):
        other = _product(tokens, depth)
        terms = _distinct([*terms, *other, *(a + b for a in terms for b in other)])
    return terms


def _product(tokens: Tokens, depth: int) -> list[Term]:
    terms = _atom(tokens, depth)
    while tokens.take(":"):
        other = _atom(tokens, depth)
        terms = _distinct([a + b for a in terms for b in other])
    return terms


def _atom(tokens: Tokens, depth: int) -> list[Term]:
    if not tokens.take("("):
        return [(_factor(tokens),)]
    if depth == MAX_DEPTH:
        raise NotationError("is nested too deeply", f"use at most {MAX_DEPTH} levels of parentheses")
    terms = _sum(tokens, [], depth + 1)
    tokens.need(")")
    return terms


def _distinct(terms: list[Term]) -> list[Term]:
    unique_terms: dict[frozenset[Factor], Term] = {}
    for term in terms:
        unique_terms.setdefault(frozenset(term), tuple(dict.fromkeys(term)))
    if len(unique_terms) > MAX_TERMS:
        raise NotationError(f"has more than {MAX_TERMS} terms", "use fewer")
    return list(unique_terms.values())


def _factor(tokens: Tokens) -> Factor:
    name = tokens.name()
    if not tokens.take("("):
        return Factor(name)
    if name not in ("log", "np.log", "C", "I", "spline"):
        raise NotationError(f"{shown(name)} is not a function of formulas", FUNCTIONS)
    column = tokens.name()
    if name == "spline":
        return Factor(column, "spline", _knots(tokens))
    if name == "I":
        tokens.need("^", "**", remedy="write a power, like I(x^2)")
        power = tokens.number()
        if power not in range(2, MAX_POWER + 1):
            raise NotationError(f"has the power {power:g}", f"use an integer from 2 to {MAX_POWER}")
        factor = Factor(column, "power", (power,))
    else:
        factor = Factor(column, "C" if name == "C" else "log")
    tokens.need(")", remedy=FUNCTIONS)
    return factor


def _knots(tokens: Tokens) -> tuple[float, ...]:
    knots = []
    while tokens.need(",", ")") == ",":
        knots.append(tokens.number())
    if len(knots) not in KNOTS or any(a >= b for a, b in pairwise(knots)):
        remedy = f"specify {KNOTS[0]} to {KNOTS[-1]} in ascending order, like spline(age, 40, 55, 70)"
        raise NotationError("has a spline whose knots do not fit", remedy)
    return tuple(knots)
