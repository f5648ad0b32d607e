"""What every result says about the silos and rows behind it."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any

from umbel.analytics.suppression import published, small
from umbel.sdk.questions import ProgramContext, ProgramError, Silos, SilosRefused


def basis(silos: Silos, ctx: ProgramContext, index: int, found: Mapping[str, Any], needed: int = 0) -> dict[str, Any]:
    """``found``: the sums ``silos``, ``rows`` and ``dropped``. ``needed``: the rows with which a silo takes part, if
    the step needs more than `minExamples`. Raises ProgramError if too few silos do."""
    count, needed = int(found["silos"]), max(needed, ctx.min_examples)
    if count < ctx.min_cohort:
        fault = (
            f"only {count} of the silos {'has' if count == 1 else 'have'} at least {needed} usable rows, and "
            f"spec.privacy.minCohort is {ctx.min_cohort}"
        )
        if needed > ctx.min_examples:
            raise ProgramError(f"TooManyParameters: {fault}; use fewer terms, so that fewer rows are needed")
        raise ProgramError(f"{fault}; leave out columns that are often missing, or widen `where`")
    result = {"silos": count, "rows": int(found["rows"]), "dropped": published(found["dropped"], ctx.min_examples)}
    if count < len(silos):
        result["rowsNeeded"] = needed
        with contextlib.suppress(SilosRefused):  # silos of Umbel 0.2 do not know the question
            others = silos.sum("selected_rows", step=index)["rows"] - found["rows"] - found["dropped"]
            result["leftOut"] = published(others, ctx.min_examples)
    return result


def blur_rows(steps: Sequence[dict[str, Any]], least: int) -> None:
    """Puts lower bounds in place of the ``rows``, ``dropped`` and ``leftOut`` from which a small count would follow."""
    results = [(step["where"], it) for step in steps for it in (step, step.get("cox")) if it]
    models = [it for _, it in results if it.get("step") not in ("describe", "survival")]
    totals = [it["rows"] for it in steps if it["step"] in ("describe", "survival")]
    for model in sorted(models, key=lambda it: -it["rows"]):  # a bound must come from a count that is published
        if near := [total for total in totals if small(abs(total - model["rows"]), least)]:
            model |= {"rows": None, "rowsAtLeast": max(near) - least + 1}
            if model.get("family") == "Gaussian":
                model["deviance"] = None  # divided by the dispersion, it is the rows less the parameters
        else:
            totals.append(model["rows"])
    # Results with one filter have the same sum of `rows` and `dropped`.
    secret = {where for where, it in results if it["dropped"] is None and it["rows"] is not None}
    for where, it in results:
        if it["dropped"] and (it["rows"] is None or where in secret):
            it |= {"dropped": None, "droppedAtLeast": least}
    # With `leftOut` that sum is the same even among other silos.
    unknown = {where for where, it in results if None in (it["rows"], it["dropped"], it.get("leftOut", 0))}
    for where, it in results:
        if it.get("leftOut") and where in unknown:
            it |= {"leftOut": None, "leftOutAtLeast": least}
