"""The rows of a fitted model, and the columns and levels that their names stand for.

A result names a coefficient as statsmodels does: ``sex[T.male]:age``. A column or a level can contain any of these
signs, as in ``dose [mg]``. So a name is never split at them. It is matched against the factors of the model's formula.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from umbel.analytics.report.wording import Json, Wording
from umbel.manifest.formula import Factor, parse_formula

CONTRAST = "T."  # before a level that is compared with the reference level


@dataclass(frozen=True, slots=True)
class NamePart:
    """One factor in a coefficient's name. ``level`` is what follows it in brackets, if anything does."""

    factor: Factor
    level: str = ""
    is_contrast: bool = False


class ModelTerms:
    """Reads the coefficients of one model of a result."""

    def __init__(self, model: Json) -> None:
        self._model = model
        formula = parse_formula(model["formula"])
        factors = formula.factors
        self._intercept = "Intercept" if formula.intercept and formula.response else None
        # The effects at a spline's knots are named by its bare column.
        splined = [Factor(factor.column) for factor in factors if factor.function == "spline"]
        # The longest come first, so that a column `a:b` is not taken for the product of a and b.
        by_length = sorted([*factors, *splined], key=lambda factor: -len(str(factor)))
        self._factors = [(self._name_factor(factor), factor) for factor in by_length]

    def _name_factor(self, factor: Factor) -> str:
        """Returns the factor's name as it appears in coefficient names.

        A column is in backticks if its name alone would also be that of another coefficient.
        """
        quoted = f"`{factor}`"
        is_quoted = not factor.function and any(quoted in row["term"] for row in self._model["coefficients"])
        return quoted if is_quoted else str(factor)

    def rows(self) -> Iterator[Json]:
        """Yields the coefficients, with the effects at a spline's knots in place of its basis if it has them."""
        splines = [spline for spline in self._model.get("splines", ()) if spline["effects"]]
        spline_of = {name: spline for spline in splines for name in spline["basis"]}
        for row in self._model["coefficients"]:
            spline = spline_of.get(row["term"])
            if spline is None:
                yield row
            elif row["term"] == spline["basis"][0]:
                for knot in spline["effects"]:
                    yield {**knot, "term": f"{knot['term']}[{knot['at']:.12g} vs {spline['reference']:.12g}]"}

    def effects(self, *, with_hidden: bool = False) -> list[Json]:
        """Returns the rows that can be read as effects."""
        return [row for row in self.rows() if self.is_effect(row) and (with_hidden or row["estimate"] is not None)]

    def is_effect(self, row: Json) -> bool:
        """Returns whether a coefficient is an effect, unlike the intercept and the coefficients of a spline basis."""
        parts = self.match(row["term"])
        return bool(parts) and all(part.factor.function != "spline" for part in parts)

    def label(self, wording: Wording, name: str) -> str:
        """Returns ``sex[T.male]`` as ``sex: male``, with the columns' labels."""
        labels = [label_part(wording, part) for part in self.match(name)]
        if [f"`{label}`" for label in labels] == [name]:  # without a label, only the backticks tell it apart
            return name
        return " \N{MULTIPLICATION SIGN} ".join(labels) or name

    def match(self, name: str) -> list[NamePart]:
        """Returns the factors whose product has this name. The intercept has none."""
        return [] if name == self._intercept else self._match_product(name)

    def _match_product(self, name: str) -> list[NamePart]:
        for prefix, factor in self._factors:
            if name.startswith(prefix):
                for part, rest in _read_levels(factor, name.removeprefix(prefix), self._model["references"]):
                    if not rest:
                        return [part]
                    others = self._match_product(rest[1:]) if rest.startswith(":") else []
                    if others:
                        return [part, *others]
        return []


def _read_levels(factor: Factor, text: str, references: Mapping[str, object]) -> Iterator[tuple[NamePart, str]]:
    """Yields each way to read the ``text`` after a factor's name, with what remains. Any bracket may close a level."""
    yield NamePart(factor), text
    if not text.startswith("["):
        return
    is_contrast = factor.column in references and text.startswith(f"[{CONTRAST}")
    start = 1 + len(CONTRAST) if is_contrast else 1
    for end in range(start, len(text)):
        if text[end] == "]":
            yield NamePart(factor, text[start:end], is_contrast), text[end + 1 :]


def label_part(wording: Wording, part: NamePart) -> str:
    name = str(part.factor) if part.factor.function else wording.label(part.factor.column)
    return f"{name}: {part.level}" if part.level else name
