"""The driver of an analysis: the app and the program of a job that has ``spec.analysis`` and no code of its own.

Many studies need only standard statistics, and a silo can review a list of steps far more easily than an image of
unknown code. So the steps are data in the manifest, and this one program runs them. `program` runs at the server and
asks questions; `app` runs in each silo and answers them with sums over its rows.

A question names a step only by its index. The silo takes the columns, the filter and the formula from the analysis that
it has approved, so the server cannot ask about anything else.

Each step has its own outcome. It is published only after it has passed the disclosure checks, both by itself and
together with the earlier steps (see `umbel.analytics.exact`), or else rounded (see `umbel.analytics.rounded`).
A step that fails leaves a message and no numbers, and the other steps go on. The results are saved after each step,
so a restarted server continues with the first unfinished one.
"""

from __future__ import annotations

from functools import partial
from typing import Any, assert_never

from umbel.analytics.basis import BasisQuestions
from umbel.analytics.by_silo import BySiloQuestions, add_estimates_by_silo
from umbel.analytics.describe.questions import DescribeQuestions
from umbel.analytics.earlier_results.receiving import ResultQuestions
from umbel.analytics.earlier_results.sending import attach_results, required_results
from umbel.analytics.exact.checking import checking
from umbel.analytics.exact.derived import check_derived, check_deviations
from umbel.analytics.exact.describe import TABLES, describe
from umbel.analytics.exact.models import CUTS, glm, survival
from umbel.analytics.exact.moments import suppress_moments
from umbel.analytics.exact.overlap_questions import OverlapQuestions
from umbel.analytics.exact.questions import DisclosureQuestions
from umbel.analytics.exact.rare_parts import PartQuestions, check_parts
from umbel.analytics.exact.reuse import check_reuse
from umbel.analytics.exact.row_counts import blur_rows
from umbel.analytics.exact.row_weights import UnionQuestions
from umbel.analytics.exact.steps import check_together
from umbel.analytics.exact.term_tables import TermTableQuestions
from umbel.analytics.exact.union import check_union, withhold_parts
from umbel.analytics.leverage.questions import LeverageQuestions
from umbel.analytics.models.fit import FitQuestions
from umbel.analytics.models.glm_questions import GlmQuestions
from umbel.analytics.models.prediction import FITTED
from umbel.analytics.rounded import curves as rounded_curves
from umbel.analytics.rounded import describe as rounded_describe
from umbel.analytics.rounded import models as rounded_models
from umbel.analytics.rounded.describe_questions import RoundedDescribeQuestions
from umbel.analytics.rounded.questions import RoundedQuestions
from umbel.analytics.rounded.weights import WeightQuestions
from umbel.analytics.trees.program import boost
from umbel.analytics.trees.questions import TreeQuestions
from umbel.manifest.fields.analysis import Analysis, Describe, Glm, Survival, Trees
from umbel.manifest.thresholds import is_rounded, silo_minimum
from umbel.sdk.questions import ProgramContext, ProgramError, Silos, SilosRefused


class Questions(
    BasisQuestions,
    BySiloQuestions,
    DescribeQuestions,
    DisclosureQuestions,
    FitQuestions,
    GlmQuestions,
    LeverageQuestions,
    OverlapQuestions,
    PartQuestions,
    ResultQuestions,
    RoundedDescribeQuestions,
    RoundedQuestions,
    TermTableQuestions,
    TreeQuestions,
    UnionQuestions,
    WeightQuestions,
):
    """The app of an analysis: all questions that a silo can be asked."""


app = Questions()


def program(silos: Silos, ctx: ProgramContext) -> dict[str, Any]:
    """Runs the steps in order, and saves after each. A step may save further keys, which last until it ends.

    A step that fails has its message in ``failed``, and no numbers. The job fails only if all steps do.
    """
    if ctx.analysis is None:
        raise ProgramError("spec.analysis is missing; umbel.analytics:program runs its steps")
    analysis = Analysis.model_validate(ctx.analysis)
    done: list[dict[str, Any]] = list(ctx.state.get("steps", ()))
    errors: list[ProgramError] = []
    for index, step in list(enumerate(analysis.steps))[len(done) :]:
        ctx.progress(f"step {index + 1} of {len(analysis.steps)}: {step.kind}")
        published = _published_state(ctx)
        informed_silos = attach_results(silos, analysis, done)
        try:
            result = required_results(analysis, done) | _run_step(informed_silos, ctx, analysis, done)
            published = _published_state(ctx)
        except ProgramError as error:
            result = {"failed": f"step {index + 1} ({step.kind}): {error}"}
            errors.append(error if isinstance(error, SilosRefused) else ProgramError(result["failed"]))
        done = [*done, {"step": step.kind, "title": step.settings.title, "where": step.settings.where} | result]
        ctx.save({"steps": done, **published})
    failures = [outcome["failed"] for outcome in done if "failed" in outcome]
    if len(failures) == len(done):
        # After a restart, only the messages of the earlier failures are left.
        raise errors[0] if len(errors) == len(done) else ProgramError(failures[0])
    if failures:
        numbers = ", ".join(str(number) for number, outcome in enumerate(done, 1) if "failed" in outcome)
        ctx.warn(f"{len(failures)} of {len(done)} steps failed (step {numbers}): {failures[0]}")
    labels = {name: column.label for name, column in analysis.columns.items() if column.label}
    about = {"silos": len(silos), "minExamples": ctx.min_examples, "minSiloRows": silo_minimum(ctx), "labels": labels}
    if is_rounded(ctx):
        about |= {"results": "Rounded", "inference": "Calibrated"}
    else:
        blur_rows([outcome for outcome in done if "failed" not in outcome], ctx.min_examples)
        suppress_moments(attach_results(silos, analysis, done), analysis, done, ctx.min_examples)
        withhold_parts(attach_results(silos, analysis, done), analysis, done, ctx.min_examples)
    if ctx.named_silos:
        add_estimates_by_silo(attach_results(silos, analysis, done), ctx.named_silos, done)
    # The exact coefficients were kept only for the predictions of later steps.
    steps = [{key: value for key, value in outcome.items() if key != FITTED} for outcome in done]
    return about | {"steps": steps}


def _published_state(ctx: ProgramContext) -> dict[str, Any]:
    """Returns the part of the state that later steps are checked against. A failed step adds nothing to it."""
    return {key: ctx.state[key] for key in (TABLES, CUTS) if key in ctx.state}


def _run_step(silos: Silos, ctx: ProgramContext, analysis: Analysis, done: list[dict[str, Any]]) -> dict[str, Any]:
    """Returns the checked result of the step after those that are ``done``."""
    index = len(done)
    check = partial(_check_exact_result, silos, ctx, analysis, done)
    step = analysis.steps[index].settings
    rounded = is_rounded(ctx)
    match step:
        case Describe():
            result = (rounded_describe.describe if rounded else describe)(silos, ctx, analysis, index, step)
        case Glm():
            result = (rounded_models.glm if rounded else glm)(silos, ctx, analysis, index, step)
        case Survival():
            result = (rounded_curves.survival if rounded else survival)(silos, ctx, analysis, index, step)
        case Trees():
            return boost(silos, ctx, analysis, index=index, step=step, check=check)
        case _:
            assert_never(step)
    if not rounded:
        check(result)
    return result


def _check_exact_result(
    silos: Silos, ctx: ProgramContext, analysis: Analysis, done: list[dict[str, Any]], result: dict[str, Any]
) -> None:
    with checking(result):
        check_together(silos, analysis, [*done, result], ctx.min_examples)
        check_derived(silos, analysis, [*done, result], ctx.min_examples)
        check_parts(silos, analysis, len(done), result, ctx.min_examples)
    check_reuse(silos, analysis, [*done, result], ctx.min_examples)
    with checking(result):  # apart, so that a silo which lacks these questions still gets the other checks
        check_deviations(silos, analysis, [*done, result], ctx.min_examples)
        check_union(silos, analysis, [*done, result], ctx.min_examples)
