"""What a fitted model says about whole terms: a joint test of their coefficients, and the effect of a spline."""

from collections.abc import Iterator
from typing import Any

import numpy as np
from scipy.special import chdtrc

from umbel.analytics.models.design import Design, FactorPart, evaluate_factor
from umbel.analytics.models.newton import coefficient_table, inverse, is_positive_definite
from umbel.analytics.models.survey import Parameters
from umbel.analytics.rows import Floats
from umbel.manifest.formula import Factor, Term


def summarize_estimates(
    design: Design, parameters: Parameters, names: list[str], estimates: Floats, covariance: Floats
) -> dict[str, Any]:
    """Returns all that follows from the estimates and their covariance. ``names`` may begin with an intercept."""
    # The parts of each term's parameters, by their index in ``estimates``.
    terms: dict[Term, dict[int, tuple[FactorPart, ...]]] = {}
    intercepts = len(names) - len(parameters.names)
    for index, column in enumerate(np.flatnonzero(parameters.active).tolist(), intercepts):
        terms.setdefault(design.terms[column], {})[index] = design.parameters[column]
    tests = []
    splines = []
    for term, parts in terms.items():
        name = design.name_term(term)
        indices = list(parts)
        for hypothesis, tested in _hypotheses(parts):
            test = _wald(estimates[tested], covariance[np.ix_(tested, tested)])
            tests.append({"term": name, "hypothesis": hypothesis} | test)
        if _has_spline(term):
            uses = [factor for other in terms for factor in other if factor.column == term[0].column]
            spline = {"term": name, "basis": [names[index] for index in indices], "reference": None, "effects": []}
            if len(term) == len(uses) == 1:  # otherwise its effect depends on other terms
                spline |= _compare_knots(term[0], estimates[indices], covariance[np.ix_(indices, indices)])
            splines.append(spline)
    table = coefficient_table(names, estimates, covariance)
    return {"coefficients": table, "jointTests": tests, "splines": splines}


def _has_spline(term: Term) -> bool:
    return any(factor.function == "spline" for factor in term)


def _hypotheses(parameters: dict[int, tuple[FactorPart, ...]]) -> Iterator[tuple[str, list[int]]]:
    """Yields each hypothesis about a term, with the indices of the coefficients that it sets to 0."""
    if len(parameters) > 1:
        yield "AllZero", list(parameters)
    # A spline's basis function 0 is the column itself.
    curved = [
        index
        for index, parts in parameters.items()
        if any(part.factor.function == "spline" and part.index for part in parts)
    ]
    if curved:
        yield "Linear", curved


def _wald(estimates: Floats, covariance: Floats) -> dict[str, Any]:
    statistic = float(estimates @ inverse(covariance) @ estimates) if is_positive_definite(covariance) else None
    p = None if statistic is None else chdtrc(len(estimates), statistic)
    return {"statistic": statistic, "degreesOfFreedom": len(estimates), "p": p}


def _compare_knots(spline: Factor, estimates: Floats, covariance: Floats) -> dict[str, Any]:
    """Compares each knot with the middle one. The knots come from the manifest, so they are no row's values."""
    knots = np.array(spline.arguments)
    middle = (len(spline.arguments) - 1) // 2
    basis = np.array([evaluate_factor(spline, {spline.column: knots}, index) for index in range(len(estimates))]).T
    contrasts = np.delete(basis - basis[middle], middle, axis=0)
    others = np.delete(knots, middle)
    rows = coefficient_table([spline.column] * len(others), contrasts @ estimates, contrasts @ covariance @ contrasts.T)
    effects = [{"at": knot} | row for knot, row in zip(others, rows, strict=True)]
    return {"reference": knots[middle], "effects": effects}
