"""Writes a rounded number with the digits that its rounding leaves true, or as a range if they are too few.

A digit is true if the exact value is within one unit of it. ``place`` is a digit's power of ten: -1 for tenths.
"""

from __future__ import annotations

import math

THROUGH = "…"  # between the ends of a range; a dash would run into a minus, and "to" is for confidence intervals


def at_place(value: float, place: int) -> str:
    value = round(value, -place) + 0.0
    if value and not -8 <= place <= 9:
        return f"{value:.{max(0, place_of(abs(value)) - place)}e}"
    separator = "," if abs(value) >= 1e4 else ""
    return f"{value:{separator}.{max(0, -place)}f}"


def place_of(size: float) -> int:
    """Returns the place of the first digit."""
    return math.floor(math.log10(size) + 1e-9)


def true_digits(value: float, low: float, high: float, coarsest: float) -> tuple[str, int]:
    """Writes ``value``, which stands for an exact one from ``low`` to ``high``. Also returns its last place.

    That digit is worth at most ``coarsest``: a ratio from 1.3 to 1.6 is written as that range, since "1" would read as
    no effect. Zeros that only fill places are not true.
    """
    highest = place_of(coarsest)
    if highest <= 9:  # beyond that, an exponent replaces the zeros
        highest = min(highest, 0)
    lowest = min(highest, place_of(high - low or coarsest))
    for place in range(lowest, highest + 1):
        shown = round(value, -place)
        if max(high - shown, shown - low) <= 1.000001 * 10.0**place:
            return at_place(value, place), place
    return f"{lower_bound(low, lowest)}{THROUGH}{upper_bound(high, lowest)}", lowest


def within(value: float, max_error: float, coarsest: float) -> str:
    if not (max_error and coarsest):
        return f"{value:.12g}"
    return true_digits(value, value - max_error, value + max_error, coarsest)[0]


def error_slack(error: float, step: float) -> float:
    """Returns how far a standard error can have been rounded, if its estimate has this step.

    With n persons the step is at least 3 / √n errors, and the error moves by at most 1.5% or 1.9 / n of itself.
    """
    return error * min(0.5, max(0.016, (step / error) ** 2 / 4))


def confidence_limit(limit: float, place: int, *nulls: float) -> str:
    """Writes further digits if they are needed to show on which side of one of ``nulls`` the limit lies."""
    while round(limit, -place) in nulls and limit not in nulls:
        place -= 1
    return at_place(limit, place)


def percent(share: float, max_error: float) -> str:
    if not max_error:
        return f"{share:.0%}"
    value = 100 * share
    slack = max(100 * max_error, 0.05)  # one decimal is enough
    coarsest = 0.1 if 0 < value < 1 or 99 < value < 100 else 1
    return true_digits(value, max(0, value - slack), min(100, value + slack), coarsest)[0] + "%"


def lower_bound(value: float, place: int) -> str:
    return at_place(math.floor(value / 10.0**place + 1e-6) * 10.0**place, place)


def upper_bound(value: float, place: int) -> str:
    return at_place(math.ceil(value / 10.0**place - 1e-6) * 10.0**place, place)


def rounded_p(p: float) -> str:
    """Writes one digit, or more to show on which side of 0.05 it lies."""
    if p < 0.001:
        return "<0.001"
    if p > 0.9:
        return ">0.9"
    digits = 1
    while float(f"{p:.{digits}g}") == 0.05 != p:
        digits += 1
    return f"{p:.{digits}g}"
