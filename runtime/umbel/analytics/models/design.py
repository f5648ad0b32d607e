"""The design matrix of a formula. It depends on the declared columns alone, so it means the same in every silo."""

import itertools
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from umbel.analytics.models.newton import INTERCEPT
from umbel.analytics.rows import Batch, Floats
from umbel.manifest.fields.analysis import Analysis
from umbel.manifest.formula import Factor, Formula, Term
from umbel.sdk.questions import Refusal


@dataclass(frozen=True, slots=True)
class FactorPart:
    """One numeric column that a factor of a formula expands to.

    It is the indicator of level ``index``, or the ``index``-th basis function of a spline. With ``contrast``, the
    factor's reference level has no indicator.
    """

    factor: Factor
    index: int = 0
    contrast: bool = False


class Design:
    """Builds a formula's design matrix for any batch of rows.

    Attributes:
        parameters: For each matrix column except the intercept, the factor parts whose product is that column.
        crossings: The sets of categorical columns whose cells the model distinguishes.
        with_numbers: The indices of the parameters that are not just level indicators.
    """

    def __init__(self, analysis: Analysis, formula: Formula, *, intercept: bool) -> None:
        self.columns = [factor.column for factor in formula.factors]
        self.levels = {name: analysis.columns[name].categories for name in self.columns}
        self.parameters: list[tuple[FactorPart, ...]] = []
        self.terms: list[Term] = []  # of each parameter
        spanned = {frozenset[Factor]()} if intercept else set()
        for term in formula.terms:
            for coding in self._codings(term, spanned):
                parts = [self._parts(factor, coding[factor]) for factor in term if factor in coding]
                # Reversed twice, so that the first factor's levels change fastest, as in patsy.
                self.parameters += [product[::-1] for product in itertools.product(*parts[::-1])]
            self.terms += [term] * (len(self.parameters) - len(self.terms))
        singles = [(name,) for name in self.columns if self.levels[name]]
        self.crossings = list(dict.fromkeys([*singles, *filter(None, map(self.categorical, formula.terms))]))
        self.with_numbers = [index for index, parts in enumerate(self.parameters) if not self._is_indicator(parts)]
        self._quoted: set[Factor] = set()
        self._quote_ambiguous_columns(reserved=[INTERCEPT] if intercept and formula.response else [])
        self.names = list(map(self._name_parameter, self.parameters))

    def _quote_ambiguous_columns(self, reserved: list[str]) -> None:
        """Puts a column in backticks if two coefficients would otherwise have one name, by which they are looked up.

        That is so for a column named `Intercept`, or for one named `a:b` beside the product of a and b.
        """
        names = list(map(self._name_parameter, self.parameters))
        uses = Counter([*reserved, *names])
        for name, term in zip(names, self.terms, strict=True):
            for factor in term:
                is_misleading = factor.column == INTERCEPT or not factor.column.isidentifier()
                if uses[name] > 1 and is_misleading and not factor.function:
                    self._quoted.add(factor)

    def _is_indicator(self, parts: Sequence[FactorPart]) -> bool:
        return all(self.levels[part.factor.column] for part in parts)

    def _codings(self, term: Term, spanned: set[frozenset[Factor]]) -> list[dict[Factor, bool]]:
        """Returns the products that ``term`` adds to ``spanned``, with whether each factor is a contrast, as in patsy.

        With levels, `a:b` spans the intercept and the contrasts of `a`, of `b` and of both. Two of these that differ
        by one factor are joined, and that factor keeps all its levels. So `a + a:b` adds the contrasts of `b` and of
        both, which become all levels of `a` times the contrasts of `b`.
        """
        numeric = {factor: False for factor in term if not self.levels[factor.column]}
        categorical = [factor for factor in term if factor not in numeric]
        codings = []
        for size in range(len(categorical) + 1):
            for contrasts in itertools.combinations(categorical, size):
                coding = numeric | dict.fromkeys(contrasts, True)
                if frozenset(coding) not in spanned:
                    codings.append(coding)
        spanned.update(map(frozenset, codings))
        while pair := next(filter(_joinable, itertools.combinations(codings, 2)), None):
            shorter, longer = pair
            codings.remove(shorter)
            longer.update(dict.fromkeys(longer.keys() - shorter.keys(), False))
        return codings

    def categorical(self, term: Term) -> tuple[str, ...]:
        return tuple(factor.column for factor in term if self.levels[factor.column])

    def _parts(self, factor: Factor, contrast: bool) -> list[FactorPart]:
        levels = self.levels[factor.column]
        if levels:
            return [FactorPart(factor, index, contrast) for index in range(contrast, len(levels))]
        return [FactorPart(factor, index) for index in range(max(1, len(factor.arguments) - 1))]

    def name_term(self, term: Term) -> str:
        return ":".join(map(self._name_factor, term))

    def _name_factor(self, factor: Factor) -> str:
        return f"`{factor}`" if factor in self._quoted else str(factor)

    def _name_parameter(self, parts: Sequence[FactorPart]) -> str:
        return ":".join(map(self._name_part, parts))

    def _name_part(self, part: FactorPart) -> str:
        name = self._name_factor(part.factor)
        levels = self.levels[part.factor.column]
        if levels:
            return f"{name}[{'T.' if part.contrast else ''}{levels[part.index]}]"
        return f"{name}[{part.index}]" if part.factor.function == "spline" else name

    def shape(self, crossing: Sequence[str]) -> tuple[int, ...]:
        return tuple(len(self.levels[name]) for name in crossing)

    def matrix(self, batch: Batch, rows: int) -> Floats:
        """Returns the transposed design matrix, of shape (parameters, rows), for a batch without missing values."""
        matrix = np.ones((len(self.parameters), rows))
        for line, parts in zip(matrix, self.parameters, strict=True):
            for part in parts:
                name = part.factor.column
                line *= (
                    batch[name] == part.index if self.levels[name] else evaluate_factor(part.factor, batch, part.index)
                )
        return matrix


def _joinable(pair: tuple[dict[Factor, bool], dict[Factor, bool]]) -> bool:
    shorter, longer = pair
    return len(longer) == len(shorter) + 1 and shorter.items() <= longer.items()


def evaluate_factor(factor: Factor, batch: Batch, index: int = 0) -> Floats:
    values = batch[factor.column]
    if factor.function == "log":
        if (values <= 0).any():
            raise Refusal("NotPositive", f"{factor} needs positive values; exclude the other rows with `where`")
        return np.log(values)
    if factor.function == "power":
        return values ** int(factor.arguments[0])
    if factor.function == "spline" and index:
        return _restricted_cubic(values, factor.arguments, index - 1)
    return values


def _restricted_cubic(values: Floats, knots: Sequence[float], number: int) -> Floats:
    """Harrell's basis: cubic between the knots, and linear beyond the outer ones."""
    knot = knots[number]
    penultimate = knots[-2]
    last = knots[-1]
    first, second, third = (np.maximum(values - start, 0) ** 3 for start in (knot, penultimate, last))
    # Beyond the last knot, this cancels the cubic and the square of the first term.
    tail = (second * (last - knot) - third * (penultimate - knot)) / (last - penultimate)
    return np.asarray((first - tail) / (last - knots[0]) ** 2)
