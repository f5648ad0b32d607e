"""The silo's side of `survival`: the questions that it answers."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np

from umbel.analytics.grid import snapped
from umbel.analytics.models import efron
from umbel.analytics.models.design import Design
from umbel.analytics.models.survey import ModelSums, complete
from umbel.analytics.rows import Batch, Floats, checked, selected, step_of
from umbel.analytics.thresholds import silo_minimum
from umbel.manifest.fields.analysis import Analysis, Survival
from umbel.manifest.formula import parse_formula
from umbel.sdk.questions import QuestionContext, Refusal, question

MAX_INTERVALS = 4096
MAX_PAGES = 16  # answers of that many intervals, for a step with `resolution`


def design_of(analysis: Analysis, step: Survival) -> Design:
    """Returns the design of the step's Cox model, in which the baseline hazard takes the place of an intercept."""
    if step.formula is None:
        raise Refusal("NotApproved", "the step has no Cox model")
    return Design(analysis, parse_formula(step.formula), intercept=True)


def batches_of(
    ctx: QuestionContext, analysis: Analysis, step: Survival, further: Sequence[str], weights: str | None = None
) -> Iterator[tuple[Batch, int, int]]:
    names = [step.time, step.event, *further, *filter(None, [weights])]
    for batch, rows, dropped in complete(selected(ctx, analysis, step, names), weights):
        if weights and (batch[weights] < 0).any():
            raise Refusal("NegativeWeight", f"{weights} must not be below 0")
        if (batch[step.time] < 0).any():
            raise Refusal("NegativeTime", f"{step.time} must not be below 0")
        if not np.isin(batch[step.event], (0, 1)).all():
            remedy = "for other codes give it two `levels`, with the event last"
            raise Refusal("InvalidEvent", f"{step.event} must be 0 or 1; {remedy}")
        yield batch, rows, dropped


def cox_batches(ctx: QuestionContext, analysis: Analysis, step: Survival) -> Iterator[tuple[Batch, int, int]]:
    return batches_of(ctx, analysis, step, design_of(analysis, step).columns, step.weights)


def weights_of(step: Survival, batch: Batch) -> Floats:
    return batch[step.weights] if step.weights else np.ones_like(batch[step.time])


def cox_surveyed(ctx: QuestionContext, index: int) -> dict[str, Any]:
    analysis, step = step_of(ctx, index, Survival)
    if ("cox", index) not in ctx.cache:
        design = design_of(analysis, step)
        survey = ModelSums(design, ("events",))
        for batch, rows, dropped in cox_batches(ctx, analysis, step):
            survey.add(batch, rows, dropped, events=batch[step.event].sum())
        ctx.cache["cox", index] = survey.answer(ctx, intercept=False, within_silos=True)
    return dict(ctx.cache["cox", index])


class SurvivalQuestions:
    """The questions that a silo answers for the step `survival`."""

    @question
    def survival_rows(self, ctx: QuestionContext, *, step: int) -> dict[str, Any]:
        analysis, own = step_of(ctx, step, Survival)
        total, left_out, time = 0, 0, 0.0
        for batch, rows, dropped in batches_of(ctx, analysis, own, [own.by] if own.by else []):
            total, left_out, time = total + rows, left_out + dropped, time + batch[own.time].sum()
        enough = total >= silo_minimum(ctx)
        return {"silos": enough, "rows": total * enough, "dropped": left_out * enough, "time": time * enough}

    @question
    def survival_counts(self, ctx: QuestionContext, *, step: int, interval: float, page: int = 0) -> dict[str, Any]:
        """Rows by group, by censoring or event, and by time, rounded up. The last time stands for all later ones.

        Only a step that was approved with `resolution` has further pages, and tells whether any time was rounded.
        """
        analysis, own = step_of(ctx, step, Survival)
        if not interval > 0 or interval != (own.resolution or own.interval or snapped(interval, 1)):
            raise Refusal("OffGrid", "the interval is neither the step's nor a round number")
        if page not in range(MAX_PAGES if own.resolution else 1):
            raise Refusal("OffGrid", "the step's grid does not have this page")
        total, rounded = 0, False
        groups = len(analysis.columns[own.by].categories) if own.by else 1
        counts = np.zeros((groups, 2, MAX_INTERVALS + 2), np.int64)
        for batch, rows, _ in batches_of(ctx, analysis, own, [own.by] if own.by else []):
            units = batch[own.time] / interval
            moments = np.ceil(units * (1 - 1e-12))  # 0.3 / 0.1 is 3
            rounded |= bool((moments > units * (1 + 1e-12)).any())
            times = moments - page * (MAX_INTERVALS + 1)
            cells = batch[own.by] if own.by else np.zeros(rows), batch[own.event], times.clip(0, MAX_INTERVALS + 1)
            np.add.at(counts, tuple(axis.astype(np.int64) for axis in cells), times >= 0)
            total += rows
        enough = total >= silo_minimum(ctx)
        return {"counts": counts * enough} | ({"rounded": rounded and enough} if own.resolution else {})

    @question
    def cox_survey(self, ctx: QuestionContext, *, step: int) -> dict[str, Any]:
        return cox_surveyed(ctx, step)

    @question
    def cox_derivatives(
        self, ctx: QuestionContext, *, step: int, coefficients: Floats, basis: Floats | None = None
    ) -> dict[str, Any]:
        """The partial likelihood and its derivatives. Each silo is one stratum, so no risk set leaves it."""
        analysis, own = step_of(ctx, step, Survival)
        design, survey = design_of(analysis, own), cox_surveyed(ctx, step)
        width = len(design.parameters)
        coefficients = checked(coefficients, (width,))
        if not survey["events"]:
            return efron.constant(width, 0.0, robust=own.has_robust_errors)
        table = np.hstack(
            [
                np.vstack([batch[own.time], batch[own.event], weights_of(own, batch), design.matrix(batch, rows)])
                for batch, rows, _ in cox_batches(ctx, analysis, own)
            ]
        )
        table = table[:, np.argsort(table[0], kind="stable")]
        table[3:] -= (survey["total"] / survey["rows"])[:, None]
        matrix = table[3:] if basis is None else checked(basis, (width, width)) @ table[3:]
        return efron.derivatives(table[0], table[1], table[2], matrix, coefficients, robust=own.has_robust_errors)
