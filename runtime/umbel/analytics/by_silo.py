"""Estimates by silo, for a job with ``spec.results.bySilo``: each silo's means and coefficients, and how they differ.

A silo runs the step alone on its own rows, and sends only what that would publish. So every threshold holds for each
silo, and the hub gets no sums of a single one. These estimates are rounded under either set of rules, because the
checks between exact steps look only at the pooled rows.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
from scipy.special import chdtrc

from umbel.analytics.report.digits import error_slack
from umbel.analytics.report.terms import ModelTerms
from umbel.analytics.rounded import describe, models
from umbel.analytics.rounded.numbers import SIGNIFICANT, rounding_variance, wald
from umbel.analytics.rows import Floats, analysis_of, step_of
from umbel.core.questions.in_process import run_in_process
from umbel.manifest.fields.analysis import Analysis, Describe, Glm, Survival
from umbel.manifest.thresholds import silo_minimum
from umbel.sdk.questions import ProgramContext, ProgramError, QuestionContext, Refusal, Silos, SilosRefused, question
from umbel.tables.table import Table, table_of


def _estimates_in(result: Mapping[str, Any]) -> dict[str, tuple[float, float | None, int | None, float]]:
    """Returns the published means or effects of a result, with their standard errors, rows and steps of rounding."""
    if "coefficients" in result:
        return {
            row["term"]: (row["estimate"], row["standardError"], result["rows"], row.get("step", 0))
            for row in ModelTerms(result).effects()
        }
    found = {}
    for column in () if result.get("weights") else result.get("columns", ()):
        summary = column["all"] or {}
        if summary.get("mean") is not None:
            deviation = summary.get("std")
            rows = summary["count"]
            error = deviation / math.sqrt(rows) if rows and deviation is not None else None
            found[column["name"]] = summary["mean"], summary.get("standardError", error), rows, summary.get("step", 0)
    return found


class BySiloQuestions:
    """The question whose answer is not hidden in a sum: each silo fills its own line of it."""

    @question
    def own_estimates(
        self, ctx: QuestionContext, *, step: int, silos: list[str], terms: list[str], references: Mapping[str, Any]
    ) -> dict[str, Any]:
        """The estimate, standard error, rows and step of each term, or zeros. ``references``: the pooled model's."""
        if not ctx.by_silo:
            raise Refusal("NotApproved", "the job has no spec.results.bySilo")
        if silos.count(ctx.silo) != 1:
            raise Refusal("InvalidPayload", "expected the names of the job's silos")
        result = _alone(self, ctx, step)
        values = np.zeros((len(silos), len(terms), 4))
        # Without the pooled model's reference level, a coefficient of the same name would mean something else.
        own = _estimates_in(result) if result.get("references", {}) == references else {}
        for line, term in zip(values[silos.index(ctx.silo)], terms, strict=True):
            found = own.get(term, (None,))
            if None not in found:
                line[:] = found
        return {"values": values}


def _alone(app: object, ctx: QuestionContext, index: int) -> dict[str, Any]:
    """Returns the rounded result of a step for this silo's rows, or nothing if the rules or the fit allow none."""
    analysis, step = step_of(ctx, index, Describe, Glm, Survival)

    def program(silos: Silos, context: ProgramContext) -> dict[str, Any]:
        if isinstance(step, Describe):
            return describe.describe(silos, context, analysis, index, step)
        if isinstance(step, Glm):
            return models.glm(silos, context, analysis, index, step)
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
        pooled = _estimates_in(result)
        if pooled:
            asked = {"silos": list(names), "terms": list(pooled), "references": result.get("references", {})}
            values = silos.sum("own_estimates", step=index, **asked)["values"]
            result["bySilo"] = [
                {
                    "term": term,
                    "all": _row(*pooled[term]),
                    "silos": [
                        {"silo": name} | (_row(estimate, error, int(rows), step) if rows else _row(None, None, None, 0))
                        for name, (estimate, error, rows, step) in zip(names, own, strict=True)
                    ],
                    "heterogeneity": heterogeneity(names, own[:, 0], own[:, 1], own[:, 3]),
                }
                for term, own in zip(pooled, values.swapaxes(0, 1), strict=True)
            ]


def _row(estimate: float | None, error: float | None, rows: int | None, step: float) -> dict[str, Any]:
    row = {"rows": rows, "estimate": estimate, "standardError": error, "low": None, "high": None, "step": step}
    if estimate is not None and error is not None:
        interval = wald(estimate, step, error)
        row |= {end: interval[end] for end in ("low", "high")}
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
    weights = 1 / (errors**2 + rounding_variance(steps))
    freedom = len(used) - 1
    farthest = abs(values - np.average(values, weights=weights)) + steps / 2
    smallest_errors = errors - np.vectorize(error_slack)(errors, steps)

    def cochran(chosen: Floats) -> float:
        return float(chosen @ (values - np.average(values, weights=chosen)) ** 2) if np.ptp(values) else 0.0

    statistic = cochran(weights)
    without = weights * (1 - np.eye(len(used)))
    excess = max(0.0, statistic - freedom)
    p = chdtrc(freedom, statistic)
    apart = names[used[np.argmin([cochran(each) for each in without])]]
    return {
        "q": statistic,
        "degreesOfFreedom": freedom,
        "p": p,
        "pAtLeast": chdtrc(freedom, np.square(farthest / smallest_errors).sum()),
        "iSquared": excess / statistic if excess else 0.0,
        "tauSquared": excess * weights.sum() / (weights @ without.sum(axis=1)),
        "mostDifferent": apart if p < SIGNIFICANT and freedom > 1 else None,
    }
