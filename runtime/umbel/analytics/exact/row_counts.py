"""Hides the steps' numbers of rows where their differences would give a small count."""

from collections.abc import Sequence
from typing import Any

from umbel.analytics.models import student
from umbel.analytics.suppression import small


def blur_rows(steps: Sequence[dict[str, Any]], least: int) -> None:
    """Replaces ``rows``, ``dropped`` and ``leftOut`` by lower bounds where a small count would follow from them.

    ``leftOut`` also becomes a range if some silos are too small to say how many rows they have.
    """
    results = [(step["where"], result) for step in steps for result in (step, step.get("cox")) if result]
    models = [result for _, result in results if result.get("step") not in ("describe", "survival")]
    totals = [step["rows"] for step in steps if step["step"] in ("describe", "survival")]
    for model in sorted(models, key=lambda result: -result["rows"]):  # a bound must come from a count that is published
        near = [total for total in totals if small(abs(total - model["rows"]), least)]
        if near:
            model |= {"rows": None, "rowsAtLeast": max(near) - least + 1}
            if model.get("family") == "Gaussian":
                model["deviance"] = None  # divided by the dispersion, it is the rows less the parameters
            if student.FREEDOM in model:
                student.apply_to_exact_model(model, model["rowsAtLeast"])
        else:
            totals.append(model["rows"])
    # Results with one filter have the same sum of `rows` and `dropped`.
    secret = {where for where, result in results if result["dropped"] is None and result["rows"] is not None}
    for where, result in results:
        if result["dropped"] and (result["rows"] is None or where in secret):
            result |= {"dropped": None, "droppedAtLeast": least}
    # With `leftOut` that sum is the same even among other silos.
    unknown = {
        where for where, result in results if None in (result["rows"], result["dropped"], result.get("leftOut", 0))
    }
    for where, result in results:
        if result.get("leftOut") and where in unknown:
            result |= {"leftOut": None, "leftOutAtLeast": least}
        elif uncounted := result.get("uncountedSilos"):
            known = result["leftOut"]
            result |= {"leftOut": None, "leftOutAtLeast": known, "leftOutAtMost": known + uncounted * (least - 1)}
