"""The silo's side of `union`: the weight that each row has in each published sum."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, assert_never

import numpy as np

from umbel.analytics.describe.questions import DescribedRows
from umbel.analytics.exact.publications import WeightedSums, declared
from umbel.analytics.exact.questions import BLOCK_ROWS
from umbel.analytics.exact.recodings import follows_from, sources_of
from umbel.analytics.leverage import span
from umbel.analytics.leverage.questions import answer_leverages, check_basis
from umbel.analytics.models.glm_questions import GlmSpec, survey_glm
from umbel.analytics.models.survival_questions import survey_cox
from umbel.analytics.rows import Batch, Floats, analysis_of, filter_columns, passes_filter, step_of
from umbel.analytics.suppression import Mask
from umbel.analytics.trees.rows import TreeRows
from umbel.manifest.fields.analysis import Describe, Glm, Survival, Trees
from umbel.manifest.thresholds import silo_minimum
from umbel.sdk.questions import QuestionContext, Refusal, question
from umbel.tables.table import table_of


class _PartWeights:
    """The weights of one `WeightedSums` in a silo. They are 0 if the silo has added nothing to it."""

    def __init__(self, ctx: QuestionContext, part: WeightedSums) -> None:
        self._part = part
        self._analysis = analysis_of(ctx)
        step = self._analysis.steps[part.step].settings
        self._step = step
        self.columns = {*part.needed, *filter_columns(step), *filter(None, [part.partner])}
        if ("published", part.key) not in ctx.cache:
            rows = sum(int(self._covered(batch).sum()) for batch in table_of(ctx).batches(self.columns))
            ctx.cache["published", part.key] = rows >= silo_minimum(ctx)
        self._takes_part = ctx.cache["published", part.key]
        self._partner = part.partner
        self._training: Mask | None = None  # of the covered rows that are still to come
        match step:
            case Describe():
                if part.kind in ("totals", "crosstab"):
                    described = DescribedRows(ctx, part.step)
                    if not described.enough[described.layout.columns.index(str(part.partner))]:
                        self._partner = None
            case Glm():
                self._takes_part = survey_glm(ctx, part.step, GlmSpec(self._analysis, step))["silos"]
            case Survival():
                if part.kind == "cox":
                    self._takes_part = survey_cox(ctx, part.step)["events"]
            case Trees():
                if step.early_stopping:
                    self._training = TreeRows(ctx, self._analysis, step).training
            case _:
                assert_never(step)
        self._means = np.zeros(part.width)
        if part.kind == "centered" and self._takes_part:
            if ("means", part.key) not in ctx.cache:
                blocks = map(self.next_block, table_of(ctx).batches(self.columns))
                totals = np.sum([block.sum(axis=1) for block in blocks], axis=0)
                ctx.cache["means", part.key] = totals / totals[0]
            self._means = ctx.cache["means", part.key]

    def _covered(self, batch: Batch) -> Mask:
        present = np.logical_and.reduce([~np.isnan(batch[name]) for name in self._part.needed])
        if self._part.weight:
            present &= batch[self._part.weight] != 0
        return np.asarray(present & passes_filter(self._analysis, self._step, batch))

    def next_block(self, batch: Batch) -> Floats:
        """Returns the lines for the next rows of the table."""
        part = self._part
        block = np.zeros((part.width, len(batch[part.column])))
        if not self._takes_part:
            return block
        rows = np.flatnonzero(self._covered(batch))
        if self._training is not None:
            count = len(rows)
            rows = rows[self._training[:count]]
            self._training = self._training[count:]
        block[0, rows] = 1
        if part.design:
            block[1:, rows] = part.design.matrix({name: batch[name][rows] for name in part.needed}, len(rows))
            if part.kind == "centered":
                block[1:, rows] -= self._means[1:, None]
        elif self._partner:
            values = batch[self._partner][rows]
            block[1:, rows] = values if part.kind == "correlation" else values == np.arange(part.width - 1)[:, None]
        if part.weight:
            block[:, rows] *= batch[part.weight][rows]
        return block


def _approved(ctx: QuestionContext, keys: Sequence[Sequence[Any]]) -> list[WeightedSums]:
    """Returns the publications that ``keys`` names. Raises Refusal unless a check has reason to compare them."""
    approved = {
        part.key: part
        for index in {key[0] for key in keys}
        for part in declared(step_of(ctx, index, Describe, Glm, Survival, Trees)[0], index)
    }
    parts = [approved[key] for key in map(tuple, keys) if key in approved]
    sources = {part.column: sources_of(analysis_of(ctx), part) for part in parts}.values()
    related = len(sources) == 1 or any(all(own & other for other in sources) for own in sources)
    correlated = len({part.step for part in parts}) == 1 and all(part.kind == "correlation" for part in parts[1:])
    if len(parts) < len(keys) or not (related or correlated):
        fault = "expected the published sums of columns with a common source, or the correlations of one step"
        raise Refusal("NotApproved", fault)
    return parts


class _WeightMatrix:
    """All rows of a silo, with the lines of the publications that ``keys`` names. Raises Refusal."""

    stratum = 0

    def __init__(self, ctx: QuestionContext, keys: Sequence[Sequence[Any]]) -> None:
        self._ctx = ctx
        self._parts = _approved(ctx, keys)
        self.width = sum(part.width for part in self._parts)

    def __iter__(self) -> Iterator[Floats]:
        parts = [_PartWeights(self._ctx, part) for part in self._parts]
        for batch in table_of(self._ctx).batches({name for part in parts for name in part.columns}):
            for start in range(0, len(batch[self._parts[0].column]), BLOCK_ROWS):
                rows = {name: values[start : start + BLOCK_ROWS] for name, values in batch.items()}
                yield np.vstack([part.next_block(rows) for part in parts])


class UnionQuestions:
    """The questions that `union` needs. ``parts`` has the keys of publications."""

    @question
    def union_recodings(self, ctx: QuestionContext, *, parts: list[list[Any]]) -> dict[str, Any]:
        """For each part: 0 if its sums give those of the first part's column in this silo, and 1 if not."""
        chosen = _approved(ctx, parts)
        keys = [(part.summed, analysis_of(ctx).steps[part.step].settings.where) for part in chosen]
        distinct = dict(zip(keys, chosen, strict=True))
        follows = {key: follows_from(ctx, chosen[0], part) for key, part in distinct.items()}
        return {"differs": np.array([not follows[key] for key in keys], np.int64)}

    @question
    def union_totals(self, ctx: QuestionContext, *, parts: list[list[Any]]) -> dict[str, Any]:
        """For each line: its sum, the sum of its absolute values, and the number of rows in which it is not 0."""
        matrix = _WeightMatrix(ctx, parts)
        totals = np.zeros((3, matrix.width))
        for block in matrix:
            totals += block.sum(axis=1), abs(block).sum(axis=1), np.count_nonzero(block, axis=1)
        return {"totals": totals}

    @question
    def union_products(self, ctx: QuestionContext, *, parts: list[list[Any]], basis: Floats) -> dict[str, Any]:
        matrix = _WeightMatrix(ctx, parts)
        return {"products": span.sum_products(matrix, check_basis(basis, matrix.width))["products"]}

    @question
    def union_leverages(
        self, ctx: QuestionContext, *, parts: list[list[Any]], basis: Floats, measures: list[Floats]
    ) -> dict[str, Any]:
        return answer_leverages(ctx, _WeightMatrix(ctx, parts), basis, measures)
