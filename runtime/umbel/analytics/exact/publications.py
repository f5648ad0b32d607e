"""Declares what each kind of step publishes about a column.

A mean, a count, a coefficient and a correlation all come down to sums of a column in which each row has a weight: the
indicator of a cell, a term of the model, or the other column of the pair. `declared` lists these sums for a step.
`row_weights` computes the weights in a silo, and `union` searches those of all steps together.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Literal, assert_never

import numpy as np

from umbel.analytics.describe.questions import AnswerLayout
from umbel.analytics.exact.curves import shows_events
from umbel.analytics.models.design import Design
from umbel.analytics.models.glm_questions import GlmSpec
from umbel.analytics.models.survival_questions import design_of
from umbel.analytics.rows import Floats
from umbel.manifest.fields.analysis import Analysis, Describe, Glm, Survival, Trees
from umbel.manifest.formula import Factor

Result = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class WeightedSums:
    """One part of a step's result, as a set of weighted sums of ``column``.

    It covers the rows that pass the step's filter and have all columns ``needed``. Its first line of weights is 1 in
    these rows. Further lines have the terms of ``design``, or the levels or values of the column ``partner``. All
    ``width`` lines are multiplied by the column ``weight``.

    With ``transformed``, the sums are those of a function of the column, such as log(cost).

    Only sums of the same ``scale`` can be combined, because a model whose baselines stay in the silos gives only
    differences within them. For a `glm`, these differences are plain sums too, whose weights are the terms less their
    means in the silo. So such a model has a second part, of the kind "centered".
    """

    step: int
    kind: Literal["summary", "totals", "crosstab", "correlation", "glm", "centered", "curves", "cox", "trees"]
    column: str
    needed: tuple[str, ...]
    width: int = 1
    partner: str | None = None
    design: Design | None = None
    weight: str | None = None
    scale: Literal["", "within silos", "hazard"] = ""
    transformed: Factor | None = None

    @property
    def summed(self) -> Factor:
        """The column, or the function of it, whose values are summed."""
        return self.transformed or Factor(self.column)

    @property
    def key(self) -> tuple[int, str, str, str | None]:
        """Its name in a question."""
        return self.step, self.kind, self.column, self.partner

    @property
    def is_optional(self) -> bool:
        """Whether it can be withheld from a step that is otherwise published."""
        return self.kind in ("totals", "crosstab", "correlation")


def declared(analysis: Analysis, index: int) -> Iterator[WeightedSums]:
    """Yields all that a step can publish. This depends on the approved analysis alone."""
    step = analysis.steps[index].settings
    match step:
        case Describe():
            yield from _sums_of_describe(AnswerLayout(analysis, step), index)
        case Glm():
            model = GlmSpec(analysis, step)
            response = model.response
            design = model.design
            needed = tuple(model.columns)
            width = 1 + len(design.parameters)
            part = WeightedSums(
                step=index,
                kind="glm",
                column=response.column,
                needed=needed,
                width=width,
                partner=None,
                design=design,
                weight=step.weights,
            )
            if response.function not in ("", "C"):
                part = replace(part, transformed=response)
            if step.adjust_for_silo:
                yield from (replace(part, scale="within silos"), replace(part, kind="centered"))
            else:
                yield part
        case Survival():
            width = 1 + (len(analysis.columns[step.by].categories) if step.by else 0)
            yield WeightedSums(
                step=index,
                kind="curves",
                column=step.event,
                needed=_names(step.time, step.event, step.by),
                width=width,
                partner=step.by,
            )
            if step.formula:
                design = design_of(analysis, step)
                needed = _names(step.time, step.event, step.weights, *design.columns)
                width = 1 + len(design.parameters)
                yield WeightedSums(
                    step=index,
                    kind="cox",
                    column=step.event,
                    needed=needed,
                    width=width,
                    partner=None,
                    design=design,
                    weight=step.weights,
                    scale="hazard",
                )
        case Trees():
            yield WeightedSums(index, "trees", step.target, (step.target,))
        case _:
            assert_never(step)


def _names(*names: str | None) -> tuple[str, ...]:
    return tuple(filter(None, names))


def _sums_of_describe(layout: AnswerLayout, index: int) -> Iterator[WeightedSums]:
    step = layout.step
    by = layout.step.by
    for name in layout.analysis.described(step):
        yield WeightedSums(
            step=index,
            kind="summary",
            column=name,
            needed=_names(name, by),
            width=1 + len(layout.levels(by)),
            partner=by,
        )
    for table in step.crosstabs:
        for name, other in itertools.permutations((table.rows, table.columns)):
            yield WeightedSums(
                step=index,
                kind="totals",
                column=name,
                needed=_names(name, by),
                width=1 + len(layout.levels(other)),
                partner=other,
            )
            yield WeightedSums(
                step=index,
                kind="crosstab",
                column=name,
                needed=_names(name, by),
                width=1 + len(layout.levels(other)),
                partner=other,
            )
    for name, other in itertools.permutations(layout.numbers if step.correlations else (), 2):
        yield WeightedSums(
            step=index, kind="correlation", column=name, needed=_names(name, other, by), width=2, partner=other
        )


def shown(analysis: Analysis, part: WeightedSums, result: Result) -> Floats:
    """Returns the combinations of the part's lines whose sums a reader gets from the result, after suppression."""
    lines = np.eye(part.width)
    chosen = [True] * part.width
    match part.kind:
        case "summary":
            column = next(column for column in result["columns"] if column["name"] == part.column)
            chosen = [is_shown(summary or {}) for summary in (column["all"], *column.get("groups", ()))]
        case "totals":
            chosen = [any(_has_levels(table[totals]) for table, totals in _matching_crosstabs(part, result))]
        case "crosstab":
            lines = np.vstack([lines[1:], lines[0] - lines[1:].sum(axis=0)])  # the last is for a missing partner
            chosen = []
            for table, totals in _matching_crosstabs(part, result):
                counts = zip(*table["counts"], strict=True) if totals == "rowTotals" else table["counts"]
                chosen = list(map(_has_levels, counts))
        case "correlation":
            first, second = map(result["correlations"]["columns"].index, (part.column, part.partner))
            value = result["correlations"]["values"][first][second]
            chosen = [False, value is not None and not np.isnan(value)]
        case "curves":
            chosen = ([False] if part.partner else []) + [shows_events(curve) for curve in result["curves"]]
        case "glm":
            step = analysis.steps[part.step].glm
            assert step is not None
            chosen[0] = GlmSpec(analysis, step).intercept
        case "centered":
            chosen[0] = False
        case "cox" | "trees":
            pass
        case _:
            assert_never(part.kind)
    return lines[np.flatnonzero(chosen)]


def is_shown(summary: Result) -> bool:
    """Whether the summary of a described column has its mean, or the counts of all its levels."""
    return "mean" in summary or None not in summary.get("counts", [None])


def withhold(part: WeightedSums, result: dict[str, Any]) -> None:
    """Removes an optional part from its step's result, and lists it under ``withheld``."""
    kind = "crosstab"
    pair = sorted(_names(part.column, part.partner))
    if part.kind == "correlation":
        kind = part.kind
        correlations = result["correlations"]
        first, second = map(correlations["columns"].index, pair)
        values = np.array(correlations["values"], np.float64)
        correlations["values"] = values
        values[first, second] = np.nan
        values[second, first] = np.nan
    for table, totals in _matching_crosstabs(part, result):
        table["counts"] = [[None] * len(line) for line in table["counts"]]
        if part.kind == "totals":
            table[totals] = [None] * len(table[totals])
    entry = {"part": kind, "columns": pair}
    if entry not in result.setdefault("withheld", []):
        result["withheld"].append(entry)


def _matching_crosstabs(part: WeightedSums, result: Result) -> Iterator[tuple[dict[str, Any], str]]:
    """Yields the cross tables of the part's two columns, each with the key of the totals of its own column."""
    for table in result["crosstabs"]:
        if table["counts"] and {table["rows"], table["columns"]} == {part.column, part.partner}:
            yield table, "rowTotals" if table["rows"] == part.column else "columnTotals"


def _has_levels(counts: Sequence[int | None]) -> bool:
    return None not in counts[:-1]  # the last counts missing values
