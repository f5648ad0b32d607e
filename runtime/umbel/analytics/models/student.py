"""Tests and intervals by Student's t and by F, for a linear model whose variance is estimated from its residuals.

In every function, ``freedom`` is the residual degrees of freedom, or None for the normal and chi-squared distributions.
"""

from collections.abc import Mapping
from typing import Any

from scipy.special import chdtrc, chdtri, fdtrc, fdtri, ndtr, ndtri, stdtr, stdtrit

FREEDOM = "residualDegreesOfFreedom"  # the key in a model's result
SIGNIFICANT = 0.05


def critical_value(freedom: int | None) -> float:
    """Returns the half-width of a 95% interval, in standard errors."""
    return float(ndtri(1 - SIGNIFICANT / 2) if freedom is None else stdtrit(freedom, 1 - SIGNIFICANT / 2))


def two_sided_p(statistic: float, freedom: int | None) -> float:
    return 2 * float(ndtr(-abs(statistic)) if freedom is None else stdtr(freedom, -abs(statistic)))


def joint_critical_value(terms: int, freedom: int | None) -> float:
    """Returns the Wald statistic of this many terms from which a joint test is significant."""
    return float(chdtri(terms, SIGNIFICANT) if freedom is None else terms * fdtri(terms, freedom, 1 - SIGNIFICANT))


def joint_p(statistic: float, terms: int, freedom: int | None) -> float:
    return float(chdtrc(terms, statistic) if freedom is None else fdtrc(terms, freedom, statistic / terms))


def residual_freedom(model: Mapping[str, Any], rows: int, silos: int) -> int | None:
    """Returns the degrees of freedom of a fitted model, or None if its statistics do not follow Student's t.

    Args:
        rows: The published number of rows. An interval would reveal the exact number.
    """
    if model.get("family") != "Gaussian" or model["robust"] or model.get("clustered"):
        return None
    return max(1, rows - len(model["coefficients"]) - silos * bool(model["adjustForSilo"]))


def apply_to_exact_model(model: dict[str, Any], rows: int) -> None:
    """Recomputes the tests and intervals of an unrounded model, if its statistics follow Student's t."""
    freedom = residual_freedom(model, rows, model["silos"])
    if freedom is None:
        return
    model[FREEDOM] = freedom
    for row in (*model["coefficients"], *(row for spline in model["splines"] for row in spline["effects"])):
        margin = critical_value(freedom) * row["standardError"]
        row |= {"low": row["estimate"] - margin, "high": row["estimate"] + margin}
        if row["z"] is not None:  # a saved result has None in place of NaN
            row["p"] = two_sided_p(row["z"], freedom)
    for test in model["jointTests"]:
        if test["statistic"] is not None:
            test["p"] = joint_p(test["statistic"], test["degreesOfFreedom"], freedom)
