"""What a rounded result says about the silos, rows and persons that are in it, and left out of it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np

from umbel.analytics.basis import ask_why_absent, check_enough
from umbel.analytics.persons import PERSONS, ROWS
from umbel.analytics.rounded.numbers import COUNT_STEP, rounded_counts, to_five
from umbel.manifest.thresholds import silo_minimum
from umbel.sdk.questions import ProgramContext, Silos

# The cells of the sum ``used``.
KEPT = 0
DROPPED = 1


def rounded_basis(
    silos: Silos, ctx: ProgramContext, index: int, found: Mapping[str, Any], needed: int = 0
) -> dict[str, Any]:
    """Is `summarize_basis` with rounded counts. ``found`` has the sums of `questions.used_rows`."""
    used = found["used"]
    count = int(found["silos"])
    least = ctx.min_examples
    unit = "persons" if found["personSilos"] else "rows" if count else "rows or persons"
    lacking, everyone = ask_why_absent(silos, ctx, index, count)
    check_enough(ctx, count, int(used[PERSONS, KEPT]), needed, lacking, unit)
    result: dict[str, Any] = {"silos": count, "rows": max(COUNT_STEP, int(to_five(used[ROWS, KEPT])))}
    result["dropped"] = rounded_counts(used[:, DROPPED], least)
    if found["personSilos"]:
        result |= {"persons": max(COUNT_STEP, int(to_five(used[PERSONS, KEPT]))), "repeated": has_repeats(found)}
        result["personSilos"] = int(found["personSilos"])
    if count < len(silos):
        result["rowsNeeded"] = silo_minimum(ctx, needed)
    if everyone:
        rows = rounded_counts(np.full(2, everyone["rows"] - used[ROWS].sum()), least)
        if not everyone["uncounted"]:
            result["leftOut"] = rows
        elif rows:
            result |= {"leftOut": None, "leftOutAtLeast": rows - COUNT_STEP}
    return result | lacking


def has_repeats(found: Mapping[str, Any]) -> bool:
    """Whether some person has several rows, which are then not independent."""
    return bool(found["used"][ROWS, KEPT] > found["used"][PERSONS, KEPT])
