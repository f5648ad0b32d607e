"""What a rounded result says about the silos, rows and persons that are in it, and left out of it."""

from collections.abc import Mapping
from typing import Any

import numpy as np

from umbel.analytics.basis import ask_why_absent, check_enough
from umbel.analytics.headcount import PERSONS, ROWS
from umbel.analytics.rounded.numbers import COUNT_STEP, round_to_five, rounded_counts
from umbel.manifest.thresholds import silo_minimum
from umbel.sdk.questions import ProgramContext, Silos

# The cells of the sum ``used``.
KEPT = 0
DROPPED = 1


def rounded_basis(
    silos: Silos, ctx: ProgramContext, index: int, sums: Mapping[str, Any], needed: int = 0
) -> dict[str, Any]:
    """Is `summarize_basis` with rounded counts. ``sums`` has those of `questions.used_rows`."""
    used = sums["used"]
    taking_part = int(sums["silos"])
    min_count = ctx.min_examples
    unit = "persons" if sums["personSilos"] else "rows" if taking_part else "rows or persons"
    not_collected, all_silos = ask_why_absent(silos, ctx, index, taking_part)
    check_enough(
        ctx, silos=taking_part, rows=int(used[PERSONS, KEPT]), needed=needed, not_collected=not_collected, unit=unit
    )
    result: dict[str, Any] = {"silos": taking_part, "rows": max(COUNT_STEP, int(round_to_five(used[ROWS, KEPT])))}
    result["dropped"] = rounded_counts(used[:, DROPPED], min_count)
    if sums["personSilos"]:
        result |= {"persons": max(COUNT_STEP, int(round_to_five(used[PERSONS, KEPT]))), "repeated": has_repeats(sums)}
        result["personSilos"] = int(sums["personSilos"])
    if taking_part < len(silos):
        result["rowsNeeded"] = silo_minimum(ctx, needed)
    if all_silos:
        rows = rounded_counts(np.full(2, all_silos["rows"] - used[ROWS].sum()), min_count)
        if not all_silos["uncounted"]:
            result["leftOut"] = rows
        elif rows:  # some silos have withheld their small numbers, so this is only a lower bound
            result |= {"leftOut": None, "leftOutAtLeast": rows - COUNT_STEP}
    return result | not_collected


def has_repeats(sums: Mapping[str, Any]) -> bool:
    """Whether some person has several rows, which are then not independent."""
    return bool(sums["used"][ROWS, KEPT] > sums["used"][PERSONS, KEPT])
