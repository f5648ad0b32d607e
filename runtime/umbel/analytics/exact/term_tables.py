"""The cross tables that follow from a model's covariance matrix, and the check that they have no small cell.

For a linear model, the inverse of that matrix has the sum of the products of each two terms. If both are categorical or
have two values, that is a cell of their cross table, although the formula does not cross them. Other models weight
these sums, which a reader can undo at least roughly.
"""

import itertools
import math
from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np

from umbel.analytics.models import glm_questions, survival_questions
from umbel.analytics.models.glm_questions import GlmSpec
from umbel.analytics.rows import Batch, Floats, check_array, step_of
from umbel.analytics.suppression import small
from umbel.manifest.fields.analysis import Analysis, Glm, Survival
from umbel.manifest.formula import parse_formula
from umbel.sdk.questions import QuestionContext, Refusal, Silos, question

MAX_CELLS = 1 << 14
TWO_VALUES = 1e-9  # the share of the variance that may remain on the two sides of the mean


class _ModelColumns:
    """The columns of a model's terms. With robust errors, the outcome is one of them."""

    def __init__(self, analysis: Analysis, index: int) -> None:
        step = analysis.steps[index].settings
        if not isinstance(step, Glm | Survival) or not (step.formula and step.covariance):
            raise Refusal("NotApproved", "the step has no covariance matrix")
        self._analysis = analysis
        self._index = index
        self._step = step
        self._terms = [[factor.column for factor in term] for term in parse_formula(step.formula).terms]
        self._outcome = []
        self._is_linear = False
        if isinstance(step, Glm):
            model = GlmSpec(analysis, step)
            self._outcome = [model.response.column] if step.has_robust_errors else []
            self._is_linear = model.family == "Gaussian" and not step.has_robust_errors
        names = itertools.chain(*self._terms, self._outcome)
        self._levels = {name: len(analysis.columns[name].categories) for name in names}
        self.numbers = [name for name, levels in self._levels.items() if not levels]

    def tables(self, splits: Mapping[str, float]) -> dict[tuple[str, ...], tuple[int, ...]]:
        """Returns the columns and the shape of each table. ``splits`` has the middle of each column of two values.

        Any other column of numbers has one cell, for the rows in which it is not 0.
        """
        sizes = {name: levels or 1 + (name in splits) for name, levels in self._levels.items()}
        outcome = [name for name in self._outcome if sizes[name] > 1]
        crossed = [[*first, *second] for first, second in itertools.combinations(self._terms, 2)]
        if crossed and not self._is_linear and all(sizes[name] > 1 for term in self._terms for name in term):
            # A reader knows each cell's weight, and can solve for more than the tables of pairs.
            crossed = [list(itertools.chain(*self._terms))]
        tables = (tuple(sorted({*names, *outcome})) for names in crossed)
        return {names: tuple(sizes[name] for name in names) for names in tables}

    def batches(self, ctx: QuestionContext) -> Iterator[Batch]:
        if isinstance(self._step, Glm):
            model = GlmSpec(self._analysis, self._step)
            survey = glm_questions.survey_glm(ctx, self._index, model)
            batches = model.batches(ctx)
        else:
            survey = survival_questions.survey_cox(ctx, self._index)
            batches = survival_questions.cox_batches(ctx, self._analysis, self._step)
        return (batch for batch, _, _ in batches if survey["silos"] and survey.get("events", True))


def has_small_cells(silos: Silos, analysis: Analysis, index: int, least: int) -> bool:
    """Returns whether the model's covariance matrix would give a small cell, or has too many cells to check."""
    columns = _ModelColumns(analysis, index)
    splits = {}
    if not columns.tables({}):
        return False
    if columns.numbers:
        rows, sums, _ = silos.sum("term_sides", step=index, centers=np.zeros(len(columns.numbers)))["powers"]
        means = sums.sum(axis=0) / rows.sum(axis=0)
        rows, sums, squares = silos.sum("term_sides", step=index, centers=means)["powers"]
        binary = (squares - sums**2 / np.maximum(rows, 1)).sum(axis=0) <= TWO_VALUES * squares.sum(axis=0)
        splits = {columns.numbers[at]: float(means[at]) for at in np.flatnonzero(binary).tolist()}
    if sum(map(math.prod, columns.tables(splits).values())) > MAX_CELLS:
        return True
    return bool(small(silos.sum("term_tables", step=index, splits=splits)["counts"], least).any())


class TermTableQuestions:
    """The questions that `has_small_cells` needs."""

    @question
    def term_sides(self, ctx: QuestionContext, *, step: int, centers: Floats) -> dict[str, Any]:
        """For each side of each column's center: the rows, and the sums of their deviations and of the squares."""
        columns = _ModelColumns(step_of(ctx, step, Glm, Survival)[0], step)
        centers = check_array(centers, (len(columns.numbers),))
        powers = np.zeros((3, 2, len(columns.numbers)))
        for batch in columns.batches(ctx):
            for at, name in enumerate(columns.numbers):
                deviations = batch[name] - centers[at]
                powers[..., at] += [np.bincount(deviations > 0, deviations**power, 2) for power in range(3)]
        return {"powers": powers}

    @question
    def term_tables(self, ctx: QuestionContext, *, step: int, splits: Mapping[str, float]) -> dict[str, Any]:
        """The counts of all tables, one after the other."""
        columns = _ModelColumns(step_of(ctx, step, Glm, Survival)[0], step)
        tables = columns.tables(splits)
        if not 0 < sum(map(math.prod, tables.values())) <= MAX_CELLS:
            raise Refusal("InvalidPayload", f"the tables must have 1 to {MAX_CELLS} cells")
        counts = [np.zeros(math.prod(shape), np.int64) for shape in tables.values()]
        for batch in columns.batches(ctx):
            codes = batch | {
                name: batch[name] > float(splits[name]) if name in splits else np.where(batch[name] == 0, np.nan, 0)
                for name in columns.numbers
            }
            for count, (names, shape) in zip(counts, tables.items(), strict=True):
                cells = np.zeros(len(codes[names[0]]))
                for name, size in zip(names, shape, strict=True):
                    cells = cells * size + codes[name]
                count += np.bincount(cells[~np.isnan(cells)].astype(np.intp), minlength=len(count))
        return {"counts": np.concatenate(counts)}
