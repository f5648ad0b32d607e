"""The silo's side of the disclosure checks."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np

from umbel.analytics.exact.derived import ALL_CELLS, PRESENCE, SQUARES, VALUES
from umbel.analytics.exact.moments import row_sets
from umbel.analytics.exact.step_cells import StepCells
from umbel.analytics.leverage import span
from umbel.analytics.leverage.questions import (
    answer_leverages,
    check_basis,
)
from umbel.analytics.models import glm_questions
from umbel.analytics.models.design import evaluate_factor
from umbel.analytics.models.glm_questions import GlmSpec
from umbel.analytics.rows import Batch, Floats, check_array, filter_columns, passes_filter, step_of
from umbel.manifest.fields.analysis import Describe, Glm, Survival
from umbel.manifest.thresholds import silo_minimum
from umbel.sdk.questions import QuestionContext, Refusal, question
from umbel.tables.table import table_of

BLOCK_ROWS = 4096  # of a `_SumMatrix`, which can have thousands of columns


class _CellMatrix:
    """All rows of a silo, with a column for each cell of some steps: 1 if the row counts for ``column`` there."""

    stratum = 0

    def __init__(self, ctx: QuestionContext, indices: Sequence[int], column: str) -> None:
        steps = [step_of(ctx, index, Describe, Glm, Survival) for index in indices]
        if not steps or column not in steps[0][0].columns:
            raise Refusal("InvalidPayload", "expected steps and a column of the analysis")
        self._ctx = ctx
        self._analysis = steps[0][0]
        self._steps = [(step, StepCells.of(analysis, step, column)) for analysis, step in steps]
        self.width = sum(cells.count for _, cells in self._steps)
        rows = np.zeros(len(steps))
        for parts in self._indicators():
            rows += [part.sum() for part in parts]
        self._takes_part = [
            glm_questions.survey_glm(ctx, index, GlmSpec(analysis, step))["silos"]
            if isinstance(step, Glm)
            else own >= silo_minimum(ctx)
            for index, (analysis, step), own in zip(indices, steps, rows, strict=True)
        ]

    def _indicators(self) -> Iterator[list[Floats]]:
        names = (name for step, cells in self._steps for name in (*cells.needed, *filter_columns(step)))
        for batch in table_of(self._ctx).batches(dict.fromkeys(names)):
            yield [cells.indicators(batch, passes_filter(self._analysis, step, batch)) for step, cells in self._steps]

    def __iter__(self) -> Iterator[Floats]:
        for parts in self._indicators():
            yield np.vstack([part * takes_part for part, takes_part in zip(parts, self._takes_part, strict=True)])


class _SumMatrix:
    """All rows of a silo, with a column for each published mean or count: what the row adds to its sum.

    Each of ``vectors`` has a step, a column, a cell and a level, as in `derived.PublishedSum`.
    """

    stratum = 0

    def __init__(self, ctx: QuestionContext, vectors: Sequence[Sequence[Any]], centers: Floats) -> None:
        self._ctx = ctx
        self._vectors = vectors
        self.width = len(vectors)
        self._centers = check_array(centers, (self.width,))
        subjects = dict.fromkeys((index, column) for index, column, _, _ in vectors)
        self._cells = {(index, column): _CellMatrix(ctx, [index], column) for index, column in subjects}
        self._responses = {}
        for index, column in subjects:
            analysis, step = step_of(ctx, index, Describe, Glm, Survival)
            assert isinstance(step, Describe | Glm | Survival)
            if isinstance(step, Glm):
                self._responses[index] = GlmSpec(analysis, step).response
                allowed: Sequence[str] = [self._responses[index].column]
            else:
                allowed = [step.event] if isinstance(step, Survival) else analysis.described(step)
            if column not in allowed:
                raise Refusal("NotApproved", "the step publishes no mean or count of this column")

    def __iter__(self) -> Iterator[Floats]:
        batches = table_of(self._ctx).batches({column for _, column in self._cells})
        for batch, *indicators in zip(batches, *self._cells.values(), strict=True):
            cells = dict(zip(self._cells, indicators, strict=True))
            for start in range(0, indicators[0].shape[1], BLOCK_ROWS):
                rows = slice(start, start + BLOCK_ROWS)
                part = {name: values[rows] for name, values in batch.items()}
                block = np.zeros((self.width, indicators[0][:, rows].shape[1]))
                for line, center, (index, column, cell, level) in zip(block, self._centers, self._vectors, strict=True):
                    own = cells[index, column][:, rows]
                    inside = own.any(axis=0) if cell == ALL_CELLS else own[cell] > 0
                    line[inside] = self._addends({column: part[column][inside]}, index, column, level) - center
                    if level == SQUARES:
                        line[inside] **= 2
                yield block

    def _addends(self, batch: Batch, index: int, column: str, level: int) -> Floats:
        if level in (VALUES, SQUARES):
            return evaluate_factor(self._responses[index], batch) if index in self._responses else batch[column]
        return np.asarray((batch[column] == level) | (level == PRESENCE), np.float64)


class _SetMatrix:
    """All rows of a silo, with a column of 0 and 1 for each set of rows in some `moments.RowSets`."""

    stratum = 0

    def __init__(self, ctx: QuestionContext, sets: Sequence[Sequence[Any]]) -> None:
        self._ctx = ctx
        self._parts = []
        for index, column, by in sets:
            analysis, _ = step_of(ctx, index, Describe, Glm, Survival)
            if (index, column, tuple(by)) not in row_sets(analysis, index):
                raise Refusal("NotApproved", "the step has no sums over these rows")
            self._parts.append(((index, column), [(name, len(analysis.columns[name].categories)) for name in by]))
        self._cells = {(index, column): _CellMatrix(ctx, [index], column) for index, column in dict(self._parts)}
        self.width = sum(self._cells[key].width * math.prod(size for _, size in by) for key, by in self._parts)

    def __iter__(self) -> Iterator[Floats]:
        batches = table_of(self._ctx).batches({name for _, by in self._parts for name, _ in by})
        for batch, *indicators in zip(batches, *self._cells.values(), strict=True):
            cells = dict(zip(self._cells, indicators, strict=True))
            for start in range(0, indicators[0].shape[1], BLOCK_ROWS):
                rows = slice(start, start + BLOCK_ROWS)
                block = []
                for key, by in self._parts:
                    lines = cells[key][:, rows]
                    for name, size in by:
                        lines = np.vstack([lines * (batch[name][rows] == level) for level in range(size)])
                    block.append(lines)
                yield np.vstack(block)


class DisclosureQuestions:
    """The questions that `span` needs, about the cells of several steps, or derived columns."""

    @question
    def cell_products(self, ctx: QuestionContext, *, steps: list[int], column: str, basis: Floats) -> dict[str, Any]:
        matrix = _CellMatrix(ctx, steps, column)
        return span.sum_products(matrix, check_basis(basis, matrix.width))

    @question
    def cell_leverages(
        self, ctx: QuestionContext, *, steps: list[int], column: str, basis: Floats, measures: list[Floats]
    ) -> dict[str, Any]:
        return answer_leverages(ctx, _CellMatrix(ctx, steps, column), basis, measures)

    @question
    def derived_products(
        self, ctx: QuestionContext, *, vectors: list[list[Any]], centers: Floats, basis: Floats
    ) -> dict[str, Any]:
        matrix = _SumMatrix(ctx, vectors, centers)
        return span.sum_products(matrix, check_basis(basis, matrix.width))

    @question
    def square_products(
        self, ctx: QuestionContext, *, vectors: list[list[Any]], centers: Floats, basis: Floats
    ) -> dict[str, Any]:
        """Has a name of its own, because a silo of an earlier release would take `SQUARES` for a level."""
        return {"products": self.derived_products(ctx, vectors=vectors, centers=centers, basis=basis)["products"]}

    @question
    def derived_leverages(
        self, ctx: QuestionContext, *, vectors: list[list[Any]], centers: Floats, basis: Floats, measures: list[Floats]
    ) -> dict[str, Any]:
        return answer_leverages(ctx, _SumMatrix(ctx, vectors, centers), basis, measures)

    @question
    def set_products(self, ctx: QuestionContext, *, sets: list[list[Any]], basis: Floats) -> dict[str, Any]:
        matrix = _SetMatrix(ctx, sets)
        return span.sum_products(matrix, check_basis(basis, matrix.width))

    @question
    def set_leverages(
        self, ctx: QuestionContext, *, sets: list[list[Any]], basis: Floats, measures: list[Floats]
    ) -> dict[str, Any]:
        return answer_leverages(ctx, _SetMatrix(ctx, sets), basis, measures)
