"""Writes a model's estimates with their intervals, as ratios if the model has a logarithmic link.

``row`` is a coefficient of a result, or a silo's estimate. ``ratio`` is a name like "odds ratio", or None.
"""

import math

from umbel.analytics.report.digits import last_place, max_distance, place_of, write_number
from umbel.analytics.report.rounded_cells import Cell, RoundedCell
from umbel.analytics.report.wording import ABSENT, HIDDEN, Json, number
from umbel.analytics.rounding_bounds import bound_exact_statistic, error_slack, is_rounded

MAX_LOGARITHM = 700  # beyond it, a ratio is no float
PLAIN_RATIOS = (1e-4, 1e6)  # beyond these, ratios get an exponent


def write_effect(row: Json, ratio: str | None) -> Cell:
    """Writes an estimate with its interval, with enough decimals to tell the ends apart."""
    if row["estimate"] is None:
        return HIDDEN
    if ratio and max(map(abs, _interval(row, None))) > MAX_LOGARITHM:
        return ABSENT
    if is_rounded(row):
        return _write_rounded_ratio(row, ratio) if ratio else _write_rounded_difference(row)
    estimate, low, high = _interval(row, ratio)
    scale = min(10 * (high - low), low if ratio else max(abs(low), abs(high)))
    # An end that is tiny beside the other one must still show on which side of 0 it lies.
    ends = [number(end, 10 * end if 0 < 100 * abs(end) < scale else scale) for end in (low, high)]
    return f"{number(estimate, scale)} ({ends[0]} to {ends[1]})"


def write_coefficient_and_error(row: Json, ratio: str | None) -> list[Cell]:
    """Formats a coefficient and its standard error as two cells.

    If they are rounded, both have the decimals of the effect beside them.
    """
    estimate = row["estimate"]
    error = row["standardError"]
    if not is_rounded(row):
        return [number(estimate), number(error)]
    place = _choose_place(row, ratio)
    slack = error_slack(error, row["step"])
    error_moved = max_distance(error, place, error - slack, error + slack)
    return [
        _estimate_cell(write_number(estimate, place), row, place, "a coefficient"),
        RoundedCell(write_number(error, place), error_moved, "an SE", unit="%", scale=(error - slack) / 100),
    ]


def bound_exact_p(row: Json) -> tuple[float, float]:
    """Returns the least and the largest p that the Wald test can have given before rounding."""
    if "pAtLeast" in row:
        return row["pAtLeast"], row["pAtMost"]
    smallest, largest = bound_exact_statistic(row)
    return math.erfc(largest / math.sqrt(2)), math.erfc(smallest / math.sqrt(2))


def _interval(row: Json, ratio: str | None) -> list[float]:
    """Returns the estimate and its two limits."""
    values = [row["estimate"], row["low"], row["high"]]
    return [math.exp(value) for value in values] if ratio else values


def _has_exponent(row: Json) -> bool:
    return not math.log(PLAIN_RATIOS[0]) < row["low"] < row["high"] < math.log(PLAIN_RATIOS[1])


def _choose_place(row: Json, ratio: str | None) -> int:
    """Returns the last place of all numbers in the row: two decimals for a ratio, and else two digits of the error."""
    error = row["standardError"]
    if not ratio:
        place = last_place(error / 10)
    elif _has_exponent(row):
        return min(-2, place_of(error / 2))
    else:
        # A narrow interval needs more, as in 1.017 (1.002 to 1.033). So does a small ratio, as in 0.031.
        estimate, low, high = _interval(row, ratio)
        place = min(-2, *map(place_of, (error / 2, (high - low) / 8, estimate / 10, low)))
    # A limit must show on which side of "no effect" it lies.
    no_effect = 1 if ratio else 0
    limits = [limit for limit in _interval(row, ratio)[1:] if limit != no_effect]
    while any(round(limit, -place) == no_effect for limit in limits):
        place -= 1
    return place


def _write_interval(values: list[float], place: int) -> str:
    return "{} ({} to {})".format(*(write_number(value, place) for value in values))


def _write_rounded_difference(row: Json) -> RoundedCell:
    place = _choose_place(row, None)
    return _estimate_cell(_write_interval(_interval(row, None), place), row, place, "an estimate")


def _estimate_cell(text: str, row: Json, place: int, kind: str) -> RoundedCell:
    """Returns the cell for a rounded estimate, with its maximum rounding error.

    The rows of a model have different units, so the note counts in standard errors.
    """
    estimate = row["estimate"]
    max_error = max_distance(estimate, place, estimate - row["step"] / 2, estimate + row["step"] / 2)
    return RoundedCell(text, max_error, kind, unit=" SE", scale=row["standardError"])


def _write_rounded_ratio(row: Json, ratio: str) -> RoundedCell:
    values = _interval(row, ratio)
    estimate = values[0]
    if _has_exponent(row):
        place = place_of(estimate) - 2
        text = "{:.2e} ({:.2e} to {:.2e})".format(*values)
    else:
        place = _choose_place(row, ratio)
        text = _write_interval(values, place)
    factor = math.exp(row["step"] / 2)
    max_error = max_distance(estimate, place, estimate / factor, estimate * factor)
    kind = f"an {ratio}" if ratio.startswith("o") else f"a {ratio}"
    return RoundedCell(text, max_error, kind, unit="%", scale=round(estimate, -place) / 100)
