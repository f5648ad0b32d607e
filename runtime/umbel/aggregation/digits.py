"""Rounds published metrics to three significant digits.

All the digits of a loss would tell a reader who knows the patients' scores which of them are ill. The functions take
and return parts of a round's record as JSON, and never change their arguments.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Any

from umbel.sdk.metric_kinds.intervals import locate_leading_digit, round_to_two_digits

DIGITS = 3

Json = Mapping[str, Any]


def round_value(value: float) -> float:
    rounded = float(f"{value:.{DIGITS}g}")
    return rounded + 0.0 if math.isfinite(rounded) else value  # the largest floats would round to infinity


def count_decimals(value: float) -> int:
    """Returns the decimal place of a value's third digit: 3 for 0.812, and -1 for 1230."""
    return locate_leading_digit(value) + DIGITS - 1


def round_estimate(value: float, interval: Sequence[float]) -> tuple[float, list[float]]:
    """Rounds a value and the ends of its interval, which may be empty.

    The exact value of a mean lies in the middle of its interval. So that interval is centered on the rounded value,
    and both keep the leading digit of the half-width if that is finer than three digits.
    """
    if interval:
        low, high = interval
        half_width = high / 2 - low / 2
        if half_width and math.isclose(low / 2 + high / 2, value, rel_tol=1e-12, abs_tol=1e-9 * half_width):
            half_width = round_to_two_digits(half_width)
            center = _round_mean(value, half_width)
            return center, [_round_mean(center + sign * half_width, half_width) for sign in (-1, 1)]
    return round_value(value), [round_value(end) for end in interval]


def round_results(results: Json) -> dict[str, Any]:
    """Rounds the results of one silo, of the training silos or of the test silos."""
    intervals = results.get("intervals", {})
    pooled = results.get("pooled", {})
    rounded = {
        key: dict(table) if key in ("metrics", "intervals", "pooled") else table for key, table in results.items()
    }
    for name, value in results["metrics"].items():
        details = pooled.get(name, {})
        rounded["metrics"][name], interval = round_estimate(value, intervals.get(name) or details.get("interval", ()))
        if name in intervals:
            rounded["intervals"][name] = interval
        if details:
            rounded["pooled"][name] = _round_details(details, value)
    if "baselines" in results:
        rounded["baselines"] = {name: round_value(value) for name, value in results["baselines"].items()}
    return rounded


def round_subgroups(subgroups: Json) -> dict[str, Any]:
    def round_row(row: Json) -> Json:
        return {**row, "metrics": {name: _round_details(own, own["value"]) for name, own in row["metrics"].items()}}

    return {
        variable: {"rows": [round_row(row) for row in published["rows"]]} if "rows" in published else published
        for variable, published in subgroups.items()
    }


def _round_details(details: Json, value: float) -> Json:
    """Rounds the ``value``, ``interval`` and ``statistics`` among a metric's details, where it has them."""
    rounded = dict(details)
    center, interval = round_estimate(value, details.get("interval", ()))
    if "value" in details:
        rounded["value"] = center
    if interval:
        rounded["interval"] = interval
    if "statistics" in details:
        rounded["statistics"] = {name: _round_statistic(found) for name, found in details["statistics"].items()}
    return rounded


def _round_statistic(found: Json) -> Json:
    if "value" not in found:
        return found
    return {"value": round_value(found["value"]), "interval": [round_value(end) for end in found["interval"]]}


def _round_mean(number: float, half_width: float) -> float:
    decimals = locate_leading_digit(half_width)
    return round(number, decimals) + 0.0 if decimals > count_decimals(number) else round_value(number)
