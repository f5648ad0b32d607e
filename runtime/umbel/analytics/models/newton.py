"""Fits a model by Newton's method on summed derivatives, and explains why a model has no unique solution."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from scipy.special import ndtr, ndtri

from umbel.analytics.rows import Floats
from umbel.sdk.questions import ProgramError

INTERCEPT = "Intercept"
MAX_QUESTIONS = 100
CONVERGED = 1e-18  # the squared length of a step, in standard errors
COLLINEAR = 1e-11  # the share of a column's variance that the earlier columns must leave unexplained
FLATTENED = 1e-8  # a curvature that has fallen to this share of the first one means an optimum at infinity
DRIFT = 1e-4  # a coefficient that moves by less than this share of a diverging one has converged
NORMAL_95 = float(ndtri(0.975))


@dataclass(frozen=True, slots=True)
class Iterate:
    """One point in Newton's method: the coefficients, with the deviance and the log-likelihood's derivatives there.

    Attributes:
        weight: The sum of the rows' weights in the information matrix.
        scores: The middle factor of the sandwich estimator, if the step asks for robust errors.
    """

    coefficients: Floats
    deviance: float
    gradient: Floats
    information: Floats
    weight: float
    scores: Floats | None = None

    @classmethod
    def of(cls, coefficients: Floats, sums: Mapping[str, Any], active: Any) -> Iterate:
        square = np.ix_(active, active)
        scores = sums["scores"][square] if "scores" in sums else None
        gradient = sums["gradient"][active]
        information = sums["information"][square]
        return cls(
            coefficients=coefficients,
            deviance=float(sums["deviance"]),
            gradient=gradient,
            information=information,
            weight=float(sums["weight"]),
            scores=scores,
        )


def inverse(matrix: Floats) -> Floats:
    """Returns the inverse. The matrix is scaled to a unit diagonal first, so that the columns' units do not matter."""
    scale = np.outer(*[np.sqrt(np.diag(matrix))] * 2)
    return np.asarray(np.linalg.inv(matrix / scale) / scale, np.float64)


def check_rank(first: Iterate, names: Sequence[str], magnitudes: Floats, *, within_silos: bool) -> None:
    """Checks that the design matrix has full rank.

    Raises:
        ProgramError: A column is constant, or a combination of earlier columns. The message names the first such
            column.
    """
    diagonal = np.diag(first.information)
    for column in np.flatnonzero(diagonal <= first.weight * (1e-13 * magnitudes) ** 2).tolist():
        scope = "within each silo, and the model compares rows only there" if within_silos else "in all rows"
        raise ProgramError(f"collinearity: {names[column]} is the same {scope}; remove it from the formula")
    correlations = first.information / np.sqrt(np.outer(diagonal, diagonal))
    for column in range(1, len(names)):
        # Regress the column on the earlier ones. 1 - R² is the share of its variance that they leave.
        slopes = np.linalg.solve(correlations[:column, :column], correlations[:column, column])
        if 1 - slopes @ correlations[:column, column] < COLLINEAR:
            involved = np.flatnonzero(abs(slopes) > 1e-4 * abs(slopes).max()).tolist()
            fault = f"{names[column]} follows from {', '.join(names[other] for other in involved)}"
            raise ProgramError(f"collinearity: {fault}; remove one of them from the formula")


def maximize_likelihood(
    ask: Callable[[Floats], Iterate],
    first: Iterate,
    names: Sequence[str],
    hidden: Collection[str] = (),
    *,
    quadratic: bool = False,
) -> Iterate:
    """Returns the maximum of the likelihood, by Newton's method with step halving. Raises ProgramError.

    If the log-likelihood is ``quadratic``, one step reaches the maximum, and a second one removes the rounding error.
    ``hidden`` coefficients are not published, so they may go to infinity while the others converge.
    """
    point = first
    previous_length = np.inf
    questions_asked = 0
    while questions_asked < MAX_QUESTIONS:
        step = inverse(point.information) @ point.gradient
        length = float(step @ point.gradient)  # squared, in standard errors at a dispersion of 1
        is_only_noise = previous_length <= length < 1e-9  # tiny steps have stopped shrinking
        # A Gaussian model's dispersion has the response's unit, so its length says nothing about convergence.
        has_converged = questions_asked == 2 if quadratic else length < CONVERGED or is_only_noise
        if has_converged:
            return point
        # Under separation the likelihood flattens: the step is short in today's errors, but long in the first ones.
        if not quadratic and length < FLATTENED * (step @ first.information @ step):
            moves = abs(step) * np.sqrt(np.diag(first.information))
            diverging = np.flatnonzero(moves > DRIFT * moves.max()).tolist()
            if all(names[column] in hidden for column in diverging):
                return point
            raise _separation_error(step, first, names)
        previous_length = length
        # Halve the step until the deviance does not rise.
        while questions_asked < MAX_QUESTIONS:
            trial = ask(point.coefficients + step)
            questions_asked += 1
            better = trial.deviance <= point.deviance + 1e-9 * (abs(point.deviance) + 1)
            if quadratic or (better and is_positive_definite(trial.information)):
                point = trial
                break
            if better:  # but without any curvature left
                raise _separation_error(step, first, names)
            step = step / 2
    if step @ point.information @ step < FLATTENED**0.5 * (step @ first.information @ step):
        raise _separation_error(step, first, names)
    raise ProgramError(f"the fit did not converge after {MAX_QUESTIONS} steps; look for outliers, or use fewer terms")


def is_positive_definite(matrix: Floats) -> bool:
    diagonal = np.diag(matrix)
    return bool((diagonal > 0).all() and np.linalg.eigvalsh(matrix / np.sqrt(np.outer(diagonal, diagonal)))[0] > 1e-14)


def _separation_error(step: Floats, first: Iterate, names: Sequence[str]) -> ProgramError:
    moves = abs(step) * np.sqrt(np.diag(first.information)) * [name != INTERCEPT for name in names]
    terms = ", ".join(names[column] for column in np.flatnonzero(moves >= 0.1 * moves.max()).tolist())
    fault = (
        f"separation: the outcome of some rows is perfectly predicted by {terms}, so no finite coefficient fits best"
    )
    return ProgramError(f"{fault}; remove the term, or merge levels")


def coefficient_table(names: Sequence[str], estimates: Floats, covariance: Floats) -> list[dict[str, Any]]:
    """Wald tests and 95 % intervals, by the normal distribution."""
    errors = np.sqrt(np.maximum(np.diag(covariance), 0))
    statistics = estimates / np.where(errors > 0, errors, np.nan)
    return [
        {
            "term": name,
            "estimate": estimate,
            "standardError": error,
            "z": z,
            "p": 2 * ndtr(-abs(z)),
            "low": estimate - NORMAL_95 * error,
            "high": estimate + NORMAL_95 * error,
        }
        for name, estimate, error, z in zip(names, estimates, errors, statistics, strict=True)
    ]
