"""Computes what every result says about its basis: the numbers of silos and rows that are in it, and left out of it."""

from collections.abc import Mapping
from typing import Any

import numpy as np

from umbel.analytics.headcount import Headcount
from umbel.analytics.rows import find_uncollected_columns, select_batches, step_of
from umbel.analytics.suppression import suppress_if_small
from umbel.manifest.fields.analysis import Analysis, Describe, Glm, Survival, Trees
from umbel.manifest.thresholds import counts_small_silos, silo_minimum
from umbel.sdk.questions import ProgramContext, ProgramError, QuestionContext, Silos, question
from umbel.tables.table import table_of


def summarize_basis(
    silos: Silos, ctx: ProgramContext, index: int, sums: Mapping[str, Any], needed: int = 0
) -> dict[str, Any]:
    """Returns the numbers of silos and rows behind a result.

    Args:
        sums: The summed counts ``silos``, ``rows`` and ``dropped``.
        needed: The number of rows that a model needs: in each silo, or in total if the rules apply to the sum.

    Raises:
        ProgramError: Too few silos take part.
    """
    taking_part = int(sums["silos"])
    needed_in_each = silo_minimum(ctx, needed)
    not_collected, all_silos = ask_why_absent(silos, ctx, index, taking_part)
    check_enough(ctx, taking_part, int(sums["rows"]), needed, not_collected)
    dropped = suppress_if_small(sums["dropped"], ctx.min_examples)
    result = {"silos": taking_part, "rows": int(sums["rows"]), "dropped": dropped}
    if taking_part < len(silos):
        result["rowsNeeded"] = needed_in_each
    if all_silos:
        result["leftOut"] = suppress_if_small(all_silos["rows"] - sums["rows"] - sums["dropped"], ctx.min_examples)
        if all_silos["uncounted"]:
            result["uncountedSilos"] = int(all_silos["uncounted"])
    return result | not_collected


def ask_why_absent(
    silos: Silos, ctx: ProgramContext, index: int, taking_part: int
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Returns ``notCollected`` for the result, and the sum of `filtered_rows`. Both are empty if all take part."""
    if taking_part == len(silos):
        return {}, {}
    sums = silos.sum("not_collected", step=index)
    names = sorted((ctx.analysis or {})["columns"])
    columns = [name for name, absent in zip(names, sums["columns"], strict=True) if absent]
    not_collected = {"notCollected": {"silos": int(sums["silos"]), "columns": columns}} if columns else {}
    return not_collected, silos.sum("filtered_rows", step=index)


def check_enough(
    ctx: ProgramContext, silos: int, rows: int, needed: int, not_collected: Mapping[str, Any], unit: str = "rows"
) -> None:
    """Checks that enough silos take part in a step, with enough rows.

    Args:
        unit: What ``rows`` counts, for the error message.

    Raises:
        ProgramError: There are too few silos or rows.
    """
    needed_in_each = silo_minimum(ctx, needed)
    remedy = "remove columns that are often missing, or widen `where`"
    absent = not_collected.get("notCollected")
    if absent:
        subject = f"{absent['silos']} of the silos {'has' if absent['silos'] == 1 else 'have'}"
        remedy = f"{subject} not collected {' or '.join(absent['columns'])}, so remove that from the step"
    if silos < ctx.min_cohort:
        fault = (
            f"only {silos} of the silos {'has' if silos == 1 else 'have'} at least {needed_in_each} usable {unit}, and "
            f"spec.privacy.minCohort is {ctx.min_cohort}"
        )
        # The model's size has raised the minimum, so a smaller model may pass.
        if needed_in_each > silo_minimum(ctx) and not absent:
            raise ProgramError(f"TooManyParameters: {fault}; use fewer terms, so that fewer {unit} are needed")
        raise ProgramError(f"{fault}; {remedy}")
    if rows < ctx.min_examples:
        raise ProgramError(f"all silos together have fewer than {ctx.min_examples} usable {unit}; {remedy}")
    if rows < needed:
        fault = f"all silos together have fewer than the {needed} usable {unit} that the model needs"
        raise ProgramError(f"TooManyParameters: {fault}; use fewer terms")


class BasisQuestions:
    """The questions about the silos and rows that a step leaves out."""

    @question
    def not_collected(self, ctx: QuestionContext, *, step: int) -> dict[str, Any]:
        """Whether the silo sits a step out for columns that it has not collected, and which, in the order of names."""
        analysis, _ = step_of(ctx, step, Describe, Glm, Survival, Trees)
        lacked = find_uncollected_columns(analysis, step, table_of(ctx).settings)
        return {"silos": bool(lacked), "columns": np.isin(sorted(analysis.columns), lacked)}

    @question
    def filtered_rows(self, ctx: QuestionContext, *, step: int) -> dict[str, Any]:
        """Counts the rows that pass a step's filter, also in a silo that sits the step out.

        A silo with fewer than `minExamples` of them says only that, unless the analysis counts small silos.
        """
        analysis, _ = step_of(ctx, step, Describe, Glm, Survival, Trees)
        # `step_of` filters out all rows of a silo that lacks a column, so this takes the step as it was approved.
        approved = Analysis.model_validate(ctx.analysis).steps[step].settings
        any_column = next(iter(table_of(ctx).columns))
        headcount = Headcount()
        for batch in select_batches(ctx, analysis, approved, [any_column]):
            headcount.add(batch)
        rows, persons = map(int, headcount.counts)
        is_counted = persons >= ctx.min_examples or counts_small_silos(ctx)
        return {"rows": rows * is_counted, "uncounted": not is_counted and ctx.min_examples > 1}
