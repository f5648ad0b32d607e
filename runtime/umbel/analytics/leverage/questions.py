"""The silo's side of the check of a model's terms."""

import hashlib
from collections.abc import Iterator, Sequence
from typing import Any, Protocol

import numpy as np

from umbel.analytics.leverage import span
from umbel.analytics.leverage.model_check import ABOVE, BELOW, FITTED, VIEWS, WEIGHTED
from umbel.analytics.models import glm_questions, survival_questions
from umbel.analytics.models.glm_questions import GlmSpec
from umbel.analytics.rows import Batch, Floats, check_array, step_of
from umbel.manifest.fields.analysis import Glm, Survival
from umbel.manifest.thresholds import rules_on_sum
from umbel.sdk.questions import QuestionContext, Refusal, question
from umbel.tables.table import table_of


class RowMatrix(Protocol):
    """A silo's rows as `span` reads them: in blocks of ``width`` lines."""

    width: int
    stratum: int

    def __iter__(self) -> Iterator[Floats]: ...


class ModelMatrix:
    """A silo's rows in a model. The columns are the constant, the design's columns, and the response or event.

    Attributes:
        stratum: The row count if the model compares these rows only with each other, otherwise 0.
    """

    def __init__(self, ctx: QuestionContext, index: int, view: str, centers: Floats) -> None:
        if view not in VIEWS:
            raise Refusal("InvalidPayload", f"the view must be one of {', '.join(VIEWS)}")
        self._ctx = ctx
        self._view = view
        self._analysis, step = step_of(ctx, index, Glm, Survival)
        assert isinstance(step, Glm | Survival)
        self._step = step
        if isinstance(self._step, Glm):
            model = GlmSpec(self._analysis, self._step)
            self._design = model.design
            self._survey = glm_questions.survey_glm(ctx, index, model)
            within_silo = self._step.adjust_for_silo
        else:
            self._design = survival_questions.design_of(self._analysis, self._step)
            self._survey = survival_questions.survey_cox(ctx, index)
            within_silo = True
        self.width = len(self._design.parameters) + 2
        self.stratum = int(self._survey["rows"]) if within_silo and view == FITTED else 0
        self._centers = check_array(centers, (self.width,))
        if self.stratum:  # its own intercept takes the constant and the silo's means out of the columns
            self._centers[:-1] = 1, *(self._survey["total"] / self.stratum)

    def __iter__(self) -> Iterator[Floats]:
        for _, block in self.blocks():
            yield block[:, (block[-1] > 0) == (self._view == ABOVE)] if self._view in (ABOVE, BELOW) else block

    def blocks(self) -> Iterator[tuple[Batch, Floats]]:
        """Yields each batch with its block, whatever the side of the response's mean."""
        idle = rules_on_sum(self._ctx) and not self._survey.get("events", True)  # it adds nothing to a Cox model
        for batch, response, weights in self._batches() if self._survey["silos"] and not idle else ():
            design = self._design.matrix(batch, len(response))
            block = np.vstack([np.ones(len(response)), design, response]) - self._centers[:, None]
            yield batch, block * np.sqrt(weights) if self._view == WEIGHTED else block

    def _batches(self) -> Iterator[tuple[Batch, Floats, Floats]]:
        ctx = self._ctx
        analysis = self._analysis
        step = self._step
        if isinstance(step, Glm):
            model = GlmSpec(analysis, step)
            for batch, _, _ in model.batches(ctx):
                yield batch, *model.outcomes(batch)[:2]
        else:
            for batch, _, _ in survival_questions.cox_batches(ctx, analysis, step):
                yield batch, batch[step.event], survival_questions.weights_of(step, batch)


def check_basis(values: object, width: int) -> Floats:
    """Returns a payload's basis, which may have any number of lines. Raises Refusal."""
    lines = len(values) if isinstance(values, np.ndarray) and values.ndim else 0
    return check_array(values, (lines, width))


def answer_leverages(
    ctx: QuestionContext,
    matrix: RowMatrix,
    basis: Floats,
    measures: Sequence[Floats],
) -> dict[str, Any]:
    bases = [check_basis(lines, matrix.width) for lines in (basis, *measures)]
    # The hub lacks the file, so it cannot know the weights. They differ for each question, and not between runs.
    seed = hashlib.sha256(
        b"".join([str(table_of(ctx).digest).encode(), *(lines.tobytes() for lines in bases)])
    ).digest()
    secret = np.random.default_rng(int.from_bytes(seed, "big"))
    return span.sum_low_leverage_rows(
        blocks=matrix,
        basis=bases[0],
        measures=bases[1:],
        min_count=ctx.min_examples,
        secret=secret,
        stratum=matrix.stratum,
        small_strata=rules_on_sum(ctx),
    )


class LeverageQuestions:
    """The questions that `span` needs about a model."""

    @question
    def model_products(
        self, ctx: QuestionContext, *, step: int, view: str, centres: Floats, basis: Floats
    ) -> dict[str, Any]:
        matrix = ModelMatrix(ctx, step, view, centres)
        return span.sum_products(matrix, check_basis(basis, matrix.width))

    @question
    def model_leverages(
        self, ctx: QuestionContext, *, step: int, view: str, centres: Floats, basis: Floats, measures: list[Floats]
    ) -> dict[str, Any]:
        return answer_leverages(ctx, ModelMatrix(ctx, step, view, centres), basis, measures)

    @question
    def event_products(self, ctx: QuestionContext, *, step: int, centres: Floats, basis: Floats) -> dict[str, Any]:
        return self.model_products(ctx, step=step, view=ABOVE, centres=centres, basis=basis)
