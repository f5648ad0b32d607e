"""The driver of an analysis: the app and the program of a job that has ``spec.analysis`` and no code of its own.

Many studies need only standard statistics, and a silo can review a list of steps far more easily than an image of
unknown code. So the steps are data in the manifest, and this one program runs them. `program` runs at the server and
asks questions; `app` runs in each silo and answers them with sums over its rows.

A question names a step only by its index. The silo takes the columns, the filter and the formula from the analysis that
it has approved, so the server cannot ask about anything else.

Each step has its own outcome, which is rounded (see `umbel.analytics.rounded`) or has its small cells hidden (see
`umbel.analytics.exact`).
A step that fails leaves a message and no numbers, and the other steps go on. The results are saved after each step,
so a restarted server continues with the first unfinished one.
"""

from typing import Any, assert_never

from umbel.analytics.basis import BasisQuestions
from umbel.analytics.by_silo import BySiloQuestions, add_estimates_by_silo
from umbel.analytics.describe.questions import DescribeQuestions
from umbel.analytics.earlier_results.receiving import ResultQuestions
from umbel.analytics.earlier_results.sending import attach_results, required_results
from umbel.analytics.exact.describe import describe
from umbel.analytics.exact.models import glm, survival
from umbel.analytics.exact.moments import suppress_moments
from umbel.analytics.exact.row_counts import blur_rows
from umbel.analytics.exact.term_tables import TermTableQuestions
from umbel.analytics.leverage.questions import LeverageQuestions
from umbel.analytics.models.fit import FitQuestions
from umbel.analytics.models.glm_questions import GlmQuestions
from umbel.analytics.models.prediction import FITTED
from umbel.analytics.models.survival_questions import SurvivalQuestions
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
    FitQuestions,
    GlmQuestions,
    LeverageQuestions,
    ResultQuestions,
    RoundedDescribeQuestions,
    RoundedQuestions,
    SurvivalQuestions,
    TermTableQuestions,
    TreeQuestions,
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
        informed_silos = attach_results(silos, analysis, done)
        try:
            result = required_results(analysis, done) | _run_step(informed_silos, ctx, analysis, index)
        except ProgramError as error:
            result = {"failed": f"step {index + 1} ({step.kind}): {error}"}
            errors.append(error if isinstance(error, SilosRefused) else ProgramError(result["failed"]))
        done = [*done, {"step": step.kind, "title": step.settings.title, "where": step.settings.where} | result]
        ctx.save({"steps": done})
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
    if ctx.named_silos:
        add_estimates_by_silo(attach_results(silos, analysis, done), ctx.named_silos, done)
    # The exact coefficients were kept only for the predictions of later steps.
    steps = [{key: value for key, value in outcome.items() if key != FITTED} for outcome in done]
    return about | {"steps": steps}


def _run_step(silos: Silos, ctx: ProgramContext, analysis: Analysis, index: int) -> dict[str, Any]:
    step = analysis.steps[index].settings
    rounded = is_rounded(ctx)
    match step:
        case Describe():
            return (rounded_describe.describe if rounded else describe)(silos, ctx, analysis, index, step)
        case Glm():
            return (rounded_models.glm if rounded else glm)(silos, ctx, analysis, index, step)
        case Survival():
            return (rounded_curves.survival if rounded else survival)(silos, ctx, analysis, index, step)
        case Trees():
            return boost(silos, ctx, analysis, index, step)
        case _:
            assert_never(step)
