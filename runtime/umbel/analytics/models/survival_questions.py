"""The silo's side of `survival`: the questions that it answers."""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np

from umbel.analytics.grid import snapped
from umbel.analytics.headcount import PERSONS, Headcount
from umbel.analytics.models import efron
from umbel.analytics.models.design import Design
from umbel.analytics.models.survey import ModelSums, drop_incomplete_rows
from umbel.analytics.rows import Batch, Floats, check_array, select_batches, step_of
from umbel.manifest.fields.analysis import Analysis, Survival
from umbel.manifest.formula import parse_formula
from umbel.manifest.thresholds import is_rounded, silo_minimum
from umbel.sdk.concordance import count_pairs
from umbel.sdk.questions import QuestionContext, Refusal, question
from umbel.tables.person_numbers import PERSON
from umbel.tables.table import table_of

MAX_INTERVALS = 4096
MAX_PAGES = 16  # answers of that many intervals, for a step with `resolution`
TIME_NOISE = 1e-10  # the relative error of a computed time, like 2020.3 - 2020.2


def design_of(analysis: Analysis, step: Survival) -> Design:
    """Returns the design of the step's Cox model, in which the baseline hazard takes the place of an intercept."""
    if step.formula is None:
        raise Refusal("NotApproved", "the step has no Cox model")
    return Design(analysis, parse_formula(step.formula), intercept=True)


def batches_of(
    ctx: QuestionContext, analysis: Analysis, step: Survival, further: Sequence[str], weights: str | None = None
) -> Iterator[tuple[Batch, int, int]]:
    names = [step.time, step.event, *further, *filter(None, [weights])]
    for batch, rows, dropped in drop_incomplete_rows(select_batches(ctx, analysis, step, names), weights):
        if weights and (batch[weights] < 0).any():
            raise Refusal("NegativeWeight", f"{weights} must not be negative")
        if (batch[step.time] < 0).any():
            raise Refusal("NegativeTime", f"{step.time} must not be negative")
        if not np.isin(batch[step.event], (0, 1)).all():
            remedy = "for other codes, set two `levels` on the column, with the event last"
            raise Refusal("InvalidEvent", f"{step.event} must be 0 or 1; {remedy}")
        yield batch, rows, dropped


def curve_batches(ctx: QuestionContext, analysis: Analysis, step: Survival) -> Iterator[tuple[Batch, int, int]]:
    return batches_of(ctx, analysis, step, [step.by] if step.by else [], step.weights if step.weighted_curves else None)


def cox_batches(ctx: QuestionContext, analysis: Analysis, step: Survival) -> Iterator[tuple[Batch, int, int]]:
    return batches_of(ctx, analysis, step, design_of(analysis, step).columns, step.weights)


def weights_of(step: Survival, batch: Batch) -> Floats:
    return batch[step.weights] if step.weights else np.ones_like(batch[step.time])


def survey_cox(ctx: QuestionContext, index: int) -> dict[str, Any]:
    analysis, step = step_of(ctx, index, Survival)
    if ("cox", index) not in ctx.cache:
        design = design_of(analysis, step)
        survey = ModelSums(design, ("events",))
        for batch, rows, dropped in cox_batches(ctx, analysis, step):
            survey.add(batch, rows, dropped, events=batch[step.event].sum())
        ctx.cache["cox", index] = survey.answer(ctx, intercept=False, within_silos=True)
    return dict(ctx.cache["cox", index])


def pages_of(step: Survival, interval: float) -> int:
    """Returns how many pages of counts the step may have. Raises Refusal if it does not allow this interval."""
    if not interval > 0 or interval != (step.resolution or step.interval or snapped(interval, 1)):
        raise Refusal("OffGrid", "the interval is neither the step's nor a round number")
    return MAX_PAGES if step.resolution else 1


def moments_of(times: Floats, unit: float) -> Floats:
    """Returns the times in units, rounded up. 0.3 / 0.1 is 3."""
    return np.ceil(times / unit * (1 - TIME_NOISE))


def _merge_ties(times: Floats) -> Floats:
    """Returns sorted times, with one value for those that differ only by floating-point error."""
    is_new = np.diff(times, prepend=-np.inf) > TIME_NOISE * times
    return np.maximum.accumulate(np.where(is_new, times, 0))


class CoxRows(NamedTuple):
    """A silo's rows in a Cox model, in the order of time. ``matrix`` is the centered design."""

    times: Floats
    events: Floats
    weights: Floats
    persons: Floats | None
    matrix: Floats


def cox_rows(ctx: QuestionContext, index: int) -> CoxRows:
    analysis, step = step_of(ctx, index, Survival)
    design = design_of(analysis, step)
    survey = survey_cox(ctx, index)
    has_persons = table_of(ctx).settings.person
    names = [step.time, step.event, *([PERSON] if has_persons else [])]
    # One array, so that one sort orders them all. Its lines: weight, time, event, any person, and the design.
    table = np.hstack(
        [
            np.vstack([weights_of(step, batch), *(batch[name] for name in names), design.matrix(batch, rows)])
            for batch, rows, _ in cox_batches(ctx, analysis, step)
        ]
    )
    table = table[:, np.argsort(table[1], kind="stable")]
    matrix = table[1 + len(names) :]
    matrix -= (survey["total"] / survey["rows"])[:, None]
    weights, times, events = table[:3]
    return CoxRows(_merge_ties(times), events, weights, table[3] if has_persons else None, matrix)


class SurvivalQuestions:
    """The questions that a silo answers for the step `survival`."""

    @question
    def survival_rows(self, ctx: QuestionContext, *, step: int) -> dict[str, Any]:
        analysis, settings = step_of(ctx, step, Survival)
        total = 0
        left_out = 0
        time = 0.0
        headcount = Headcount()
        for batch, rows, dropped in curve_batches(ctx, analysis, settings):
            total += rows
            left_out += dropped
            time += batch[settings.time].sum()
            headcount.add(batch)
        enough = bool(headcount.counts[PERSONS] >= silo_minimum(ctx))
        return {"silos": enough, "rows": total * enough, "dropped": left_out * enough, "time": time * enough}

    @question
    def survival_counts(self, ctx: QuestionContext, *, step: int, interval: float, page: int = 0) -> dict[str, Any]:
        """Rows by group, by censoring or event, and by time, rounded up. The last time stands for all later ones.

        Only a step that was approved with `resolution` has further pages, and tells whether any time was rounded.
        """
        analysis, settings = step_of(ctx, step, Survival)
        if page not in range(pages_of(settings, interval)):
            raise Refusal("OffGrid", "the step's grid does not have this page")
        headcount = Headcount()
        rounded = False
        groups = len(analysis.columns[settings.by].categories) if settings.by else 1
        counts = np.zeros((groups, 2, MAX_INTERVALS + 2), np.int64)
        for batch, rows, _ in curve_batches(ctx, analysis, settings):
            units = batch[settings.time] / interval
            moments = moments_of(batch[settings.time], interval)
            rounded |= bool((moments > units * (1 + TIME_NOISE)).any())
            # Counted from the page's start. The rows of earlier pages are below 0, and add nothing.
            times = moments - page * (MAX_INTERVALS + 1)
            cells = (
                batch[settings.by] if settings.by else np.zeros(rows),
                batch[settings.event],
                times.clip(0, MAX_INTERVALS + 1),
            )
            np.add.at(counts, tuple(axis.astype(np.int64) for axis in cells), times >= 0)
            headcount.add(batch)
        enough = bool(headcount.counts[PERSONS] >= silo_minimum(ctx))
        return {"counts": counts * enough} | ({"rounded": rounded and enough} if settings.resolution else {})

    @question
    def cox_survey(self, ctx: QuestionContext, *, step: int) -> dict[str, Any]:
        return survey_cox(ctx, step)

    @question
    def cox_derivatives(
        self,
        ctx: QuestionContext,
        *,
        step: int,
        coefficients: Floats,
        basis: Floats | None = None,
        clustered: bool = False,
        trend: bool = False,
    ) -> dict[str, Any]:
        """The partial likelihood and its derivatives. Each silo is one stratum, so no risk set leaves it."""
        analysis, settings = step_of(ctx, step, Survival)
        if (clustered or trend) and not is_rounded(ctx):
            raise Refusal(
                "NotApproved", "only rounded results have clustered errors, or a test of proportional hazards"
            )
        width = len(design_of(analysis, settings).parameters)
        robust = settings.has_robust_errors or clustered
        coefficients = check_array(coefficients, (width,))
        if not survey_cox(ctx, step)["events"]:
            return efron.flat_answer(width, 0.0, robust=robust, trend=trend)
        times, events, weights, persons, matrix = cox_rows(ctx, step)
        matrix = matrix if basis is None else check_array(basis, (width, width)) @ matrix
        clusters = persons if clustered else None
        return efron.derivatives(
            times, events, weights, matrix, coefficients, robust=robust, persons=clusters, trend=trend
        )

    @question
    def cox_concordance(self, ctx: QuestionContext, *, step: int, coefficients: Floats) -> dict[str, Any]:
        """Harrell's concordant and comparable pairs among this silo's rows, under the fitted model."""
        analysis, settings = step_of(ctx, step, Survival)
        if not is_rounded(ctx):
            raise Refusal("NotApproved", "only rounded results have a concordance index")
        coefficients = check_array(coefficients, (len(design_of(analysis, settings).parameters),))
        concordant, comparable = 0.0, 0.0
        if survey_cox(ctx, step)["events"]:
            rows = cox_rows(ctx, step)
            # A matrix product can give equal rows different last bits, and they would no longer be ties.
            risks = (coefficients[:, None] * rows.matrix).sum(axis=0)
            concordant, comparable = count_pairs(rows.times, rows.events, risks, rows.weights)
        return {"silos": comparable > 0, "concordant": concordant, "comparable": comparable}
