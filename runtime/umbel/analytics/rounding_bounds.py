"""Bounds the values that a model's rounded coefficient can have had. ``row`` is that coefficient in a result."""

from collections.abc import Mapping
from typing import Any


def is_rounded(row: Mapping[str, Any]) -> bool:
    return bool(row.get("step") and row["low"] < row["high"])


def error_slack(error: float, step: float) -> float:
    """Returns how far a standard error can have been rounded, if its estimate has this step.

    With n persons the step is at least 3 / √n errors, and the error moves by at most 1.5% or 1.9 / n of itself.
    """
    # Those are bounds on half of `rounded.numbers.error_step`. The result lacks n, but (step / error)² / 4 ≥ 2.25 / n.
    return error * min(0.5, max(0.016, (step / error) ** 2 / 4))


def bound_exact_statistic(row: Mapping[str, Any]) -> tuple[float, float]:
    """Returns the least and the largest size of the estimate before rounding, in standard errors."""
    size = abs(row["estimate"])
    error = row["standardError"]
    slack = error_slack(error, row["step"])
    largest_z = (size + row["step"] / 2) / (error - slack)
    smallest_z = max(0, size - row["step"] / 2) / (error + slack)
    return smallest_z, largest_z
