"""Estimates by silo, for a job with ``spec.results.bySilo``: each silo's means and coefficients, and how they differ.

A silo runs the step alone on its own rows, and sends only what that would publish. So every threshold holds for each
silo, and the hub gets no sums of a single one. These estimates are rounded under either set of rules, because exact
ones could be subtracted from the pooled result.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np
from scipy.special import chdtrc

from umbel.analytics.models.glm_questions import GlmSpec
from umbel.analytics.models.student import FREEDOM, SIGNIFICANT, residual_freedom
from umbel.analytics.report.model_terms import ModelTerms
from umbel.analytics.rounded import describe, models
from umbel.analytics.rounded.numbers import rounding_variance, wald
from umbel.analytics.rounding_bounds import error_slack
from umbel.analytics.rows import Floats, analysis_of, step_of
from umbel.core.questions.in_process import run_in_process
from umbel.manifest.fields.analysis import Analysis, Describe, Glm, Survival
from umbel.manifest.thresholds import silo_minimum
from umbel.report.heterogeneity import measure_heterogeneity
from umbel.sdk.questions import ProgramContext, ProgramError, QuestionContext, Refusal, Silos, SilosRefused, question
from umbel.tables.table import Table, table_of


class _Estimate(NamedTuple):
    """A published mean or effect. ``step`` is that of its rounding. A silo sends the four numbers in this order."""

    value: float | None
    error: float | None
    rows: int | None
    step: float


SUPPRESSED = _Estimate(value=None, error=None, rows=None, step=0)


def _collect_estimates(result: Mapping[str, Any]) -> dict[str, _Estimate]:
    """Returns the published effects of a model, or the unweighted means of a description."""
    if "coefficients" in result:
        return {
            row["term"]: _Estimate(row["estimate"], row["standardError"], result["rows"], row.get("step", 0))
            for row in ModelTerms(result).effects()
        }
    means = {}
    for column in () if result.get("weights") else result.get("columns", ()):
        summary = column["all"] or {}
        if summary.get("mean") is not None:
            deviation = summary.get("std")
            rows = summary["count"]
            error = deviation / math.sqrt(rows) if rows and deviation is not None else None
            error = summary.get("standardError", error)  # only a rounded result has it
            means[column["name"]] = _Estimate(summary["mean"], error, rows, summary.get("step", 0))
    return means


class BySiloQuestions:
    """The question whose answer is not hidden in a sum: each silo fills its own line of it."""

    @question
    def own_estimates(
        self, ctx: QuestionContext, *, step: int, silos: list[str], terms: list[str], references: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Returns this silo's estimate, standard error, row count and rounding step for each term, or zeros.

        Args:
            references: The pooled model's reference levels.
        """
        if not ctx.by_silo:
            raise Refusal("NotApproved", "the job has no spec.results.bySilo")
        if silos.count(ctx.silo) != 1:
            raise Refusal("InvalidPayload", "expected the names of the job's silos")
        result = _run_step_alone(self, ctx, step)
        values = np.zeros((len(silos), len(terms), 4))
        # Without the pooled model's reference level, a coefficient of the same name would mean something else.
        estimates = _collect_estimates(result) if result.get("references", {}) == references else {}
        for line, term in zip(values[silos.index(ctx.silo)], terms, strict=True):
            estimate = estimates.get(term, SUPPRESSED)
            if None not in estimate:
                line[:] = estimate
        return {"values": values}


def _run_step_alone(app: object, ctx: QuestionContext, index: int) -> dict[str, Any]:
    """Returns the rounded result of a step for this silo's rows, or nothing if the rules or the fit allow none."""
    analysis, step = step_of(ctx, index, Describe, Glm, Survival)

    def program(silos: Silos, context: ProgramContext) -> dict[str, Any]:
        if isinstance(step, Describe):
            return describe.describe(silos, context, analysis, index, step)
        if isinstance(step, Glm):
            # The pooled rows have decided the family, although this silo may have only zeros and ones.
            declared = step.model_copy(update={"family": GlmSpec(analysis, step).family})
            return models.glm(silos, context, analysis, index, declared)
        assert isinstance(step, Survival)
        return models.cox(silos, context, analysis, index, step)

    rules = {"results": "Rounded", "rulesApplyTo": "EachSilo", "minSiloRows": silo_minimum(ctx)}
    cache = {Analysis: analysis_of(ctx), Table: table_of(ctx)}  # the rest depends on the job's own rules
    alone = replace(ctx, analysis={**(ctx.analysis or {}), **rules}, min_cohort=1, cache=cache)
    try:
        return run_in_process(program, app, [alone]).result
    except SilosRefused as error:
        raise error.__cause__ or error from None
    except ProgramError as error:
        if error.__cause__:  # a bug, and not a rule
            raise
        return {}


def add_estimates_by_silo(silos: Silos, names: Sequence[str], steps: Sequence[dict[str, Any]]) -> None:
    """Gives ``bySilo`` to each description and model that has published means or effects."""
    for index, outcome in enumerate(steps):
        result = outcome.get("cox") or outcome
        pooled = _collect_estimates(result)
        if not pooled:
            continue
        payload = {"silos": list(names), "terms": list(pooled), "references": result.get("references", {})}
        values = silos.sum("own_estimates", step=index, **payload)["values"]  # by silo, term and field of `_Estimate`
        result["bySilo"] = [
            _compare_silos(result, term, pooled[term], names, by_silo)
            for term, by_silo in zip(pooled, values.swapaxes(0, 1), strict=True)
        ]


def _compare_silos(
    result: Mapping[str, Any], term: str, pooled: _Estimate, names: Sequence[str], by_silo: Floats
) -> dict[str, Any]:
    silos = []
    for name, (value, error, rows, step) in zip(names, by_silo, strict=True):
        estimate = _Estimate(value, error, int(rows), step) if rows else SUPPRESSED
        silos.append({"silo": name} | _to_row(estimate, _count_freedom(result, int(rows))))
    values, errors, _, steps = by_silo.T
    measures = heterogeneity(names, values, errors, steps)
    freedom = result.get(FREEDOM) if "coefficients" in result else _count_freedom(result, pooled.rows)
    return {"term": term, "all": _to_row(pooled, freedom), "silos": silos, "heterogeneity": measures}


def _count_freedom(result: Mapping[str, Any], rows: int | None) -> int | None:
    """Returns the degrees of freedom of a mean or a coefficient from this many rows, or None if t does not apply."""
    if not rows or result.get("repeated"):
        return None
    if "coefficients" not in result:
        return max(1, rows - 1)
    return residual_freedom(result, rows, silos=1) if FREEDOM in result else None


def _to_row(estimate: _Estimate, freedom: int | None) -> dict[str, Any]:
    value, error, rows, step = estimate
    row = {"rows": rows, "estimate": value, "standardError": error, "low": None, "high": None, "step": step}
    if value is not None and error is not None:
        interval = wald(value, step, error, freedom)
        row |= {"low": interval["low"], "high": interval["high"]}
    return row


def heterogeneity(names: Sequence[str], estimates: Floats, errors: Floats, steps: Floats) -> dict[str, Any] | None:
    """Returns Cochran's Q, I² and DerSimonian and Laird's tau², from the estimates whose error is above 0.

    Each estimate's variance includes its rounding. ``pAtLeast`` is a bound of the p that the exact estimates give.
    ``mostDifferent`` is the silo without which Q is smallest.
    """
    used = np.flatnonzero(errors > 0)
    if len(used) < 2:
        return None
    values = estimates[used]
    errors = errors[used]
    steps = steps[used]
    variances = errors**2 + rounding_variance(steps)
    freedom = len(used) - 1
    # The exact Q is at most that of estimates as far from the mean, and errors as small, as the rounding allows.
    farthest = abs(values - np.average(values, weights=1 / variances)) + steps / 2
    smallest_errors = errors - np.vectorize(error_slack)(errors, steps)
    found = measure_heterogeneity(values, variances)
    p = chdtrc(freedom, found.q)
    return {
        "q": found.q,
        "degreesOfFreedom": freedom,
        "p": p,
        "pAtLeast": chdtrc(freedom, np.square(farthest / smallest_errors).sum()),
        "iSquared": found.i_squared,
        "tauSquared": found.tau_squared,
        "mostDifferent": names[used[found.most_different]] if p < SIGNIFICANT and freedom > 1 else None,
    }
