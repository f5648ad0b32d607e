"""The rows of a step in a silo. A payload names the step by its index; all else comes from the approved analysis."""

from collections.abc import Iterable, Iterator

import numpy as np
from numpy.typing import NDArray

from umbel.manifest.earlier_steps import columns_used
from umbel.manifest.expressions import columns_in, parse_expression
from umbel.manifest.fields.analysis import Analysis, Describe, Glm, Survival, Trees
from umbel.sdk.questions import QuestionContext, Refusal
from umbel.tables.expressions import UndefinedValue, evaluate
from umbel.tables.person_numbers import PERSON
from umbel.tables.settings import TableSettings
from umbel.tables.table import table_of

Floats = NDArray[np.float64]
Batch = dict[str, Floats]
Step = Describe | Glm | Survival | Trees


def analysis_of(ctx: QuestionContext) -> Analysis:
    """Returns the approved analysis. Raises Refusal if there is none, or if the site does not allow its rules."""
    if ctx.analysis is None:
        raise Refusal("NotApproved", "the job has no spec.analysis")
    if Analysis not in ctx.cache:
        settings = TableSettings.model_validate(ctx.table)
        settings.check_rules(ctx.analysis)
        ctx.cache[Analysis] = _sit_out_uncollected_steps(Analysis.model_validate(ctx.analysis), settings)
    analysis: Analysis = ctx.cache[Analysis]
    return analysis


def _sit_out_uncollected_steps(analysis: Analysis, settings: TableSettings) -> Analysis:
    """Gives each step that uses a column which the silo has not collected a filter that none of its rows passes.

    All questions and checks then agree that the silo is not in that step.
    """
    steps = list(analysis.steps)
    for index, step in enumerate(steps if settings.not_collected else ()):
        absent = find_uncollected_columns(analysis, index, settings)
        if absent:
            without_rows = step.settings.model_copy(update={"where": f"`{absent[0]}` is not missing"})
            steps[index] = step.model_copy(update={step.kind: without_rows})
    return analysis.model_copy(update={"steps": tuple(steps)})


def find_uncollected_columns(analysis: Analysis, index: int, settings: TableSettings) -> list[str]:
    """Returns the columns that a step needs from the file, and that the silo has not collected."""
    used: set[str] = set()
    for name in columns_used(analysis, index):
        used |= {name, *analysis.ancestors(name)}
    read = {name: column for name, column in analysis.columns.items() if name in used and not column.compute}
    return [name for name, column in read.items() if settings.lacks(column.from_ or name)]


def step_of[Kind: Step](ctx: QuestionContext, index: int, *kinds: type[Kind]) -> tuple[Analysis, Kind]:
    """Returns the approved analysis, and its step at this index.

    Raises:
        Refusal: There is no step of one of these kinds at this index.
    """
    analysis = analysis_of(ctx)
    step = analysis.steps[index].settings if type(index) is int and 0 <= index < len(analysis.steps) else None
    if not isinstance(step, kinds):
        names = " or ".join(kind.__name__.lower() for kind in kinds)
        raise Refusal("NotApproved", f"the analysis has no step {names} at this index")
    return analysis, step


def check_array(values: object, shape: tuple[int, ...]) -> Floats:
    """Returns a copy of a payload's array. Raises Refusal."""
    if not isinstance(values, np.ndarray) or values.shape != shape or not np.isfinite(values).all():
        raise Refusal("InvalidPayload", f"expected finite numbers of the shape {shape}")
    return values.astype(np.float64)


def select_batches(ctx: QuestionContext, analysis: Analysis, step: Step, names: Iterable[str]) -> Iterator[Batch]:
    """Yields the columns ``names`` of the rows that pass the step's filter, and their persons if the site has them."""
    names = list(names)
    for batch in table_of(ctx).batches_with_persons(dict.fromkeys([*names, *filter_columns(step)])):
        if step.where:
            kept = passes_filter(analysis, step, batch)
            yield {name: batch[name][kept] for name in (*names, PERSON) if name in batch}
        else:
            yield batch


def filter_columns(step: Step) -> list[str]:
    """Returns the columns of the step's filter."""
    return list(columns_in(parse_expression(step.where))) if step.where else []


def passes_filter(analysis: Analysis, step: Step, batch: Batch) -> NDArray[np.bool_]:
    """Returns which rows pass the step's filter, or a single True if it has none. Raises Refusal."""
    if not step.where:
        return np.asarray(True)
    levels = {name: analysis.columns[name].categories for name in filter_columns(step)}
    try:
        return np.asarray(evaluate(parse_expression(step.where), batch, levels) == 1)
    except UndefinedValue as error:
        raise Refusal("NotComputable", f"where: {error.cause}") from None
