"""Makes a polynomial in a column that is far from 0, such as a cubic in the calendar year, fit accurately.

Over the years 2000 to 2019, the cube of the year is a combination of the year and its square to within 12 digits. The
summed products of the columns then have too few digits left to fit it, although the columns themselves have enough. So
the silos first subtract from each power what the earlier columns explain of it, and only then form the products. This
is the same model in another basis, and the server converts its coefficients back.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np

from umbel.analytics.models.newton import Iterate, check_rank
from umbel.analytics.models.survey import Parameters
from umbel.analytics.rows import Floats
from umbel.sdk.questions import ProgramError

NEARLY_EXPLAINED = 1e-4  # a power is replaced if the earlier columns leave less than this share of its variance
ROUNDING = 1e-11  # a remainder below this share of a power's magnitude has too few correct digits


def first_iterate(
    start: Callable[[Parameters], Iterate], parameters: Parameters, intercept: Sequence[str], *, within_silos: bool
) -> tuple[Iterate, Parameters]:
    """Returns the starting point of Newton's method, and the parameters with the basis in which the model is fitted.

    The basis changes only for a model that cannot be fitted otherwise.

    Args:
        start: Asks the silos for the derivatives in the basis of its argument.
        intercept: Holds the intercept's name if that is the first coefficient, and is empty otherwise.

    Raises:
        ProgramError: The columns are collinear.
    """

    def check(first: Iterate, chosen: Parameters) -> tuple[Iterate, Parameters]:
        magnitudes = np.array([*np.ones(len(intercept)), *chosen.magnitudes])
        check_rank(first, [*intercept, *chosen.names], magnitudes, within_silos=within_silos)
        return first, chosen

    first = start(parameters)
    try:
        return check(first, parameters)
    except ProgramError:
        replaced = _replace_powers(start, first, parameters, len(intercept))
        if replaced is None:
            raise
    return check(*replaced)


def _replace_powers(
    start: Callable[[Parameters], Iterate], first: Iterate, parameters: Parameters, intercepts: int
) -> tuple[Iterate, Parameters] | None:
    """Replaces each nearly explained power by its remainder. Returns None if none is, or if one is truly collinear.

    The information matrix has ``intercepts`` columns, 0 or 1, before those of the parameters.
    """
    basis = np.eye(len(parameters.names))
    magnitudes = parameters.magnitudes.copy()
    for power in np.flatnonzero(parameters.powers).tolist():
        column = intercepts + power
        slopes, remainder = _regress_on_earlier(first.information, column)
        if remainder >= NEARLY_EXPLAINED * first.information[column, column]:
            continue
        # One step of Gram and Schmidt: power - Σ slope · earlier column.
        basis[power] -= slopes[intercepts:] @ basis[:power]
        # The silos form the products anew, since the old ones lack the digits of the remainder.
        first = start(replace(parameters, basis=basis))
        _, remainder = _regress_on_earlier(first.information, column)
        deviation = np.sqrt(max(remainder, 0) / first.weight)
        if deviation <= ROUNDING * magnitudes[power]:
            return None
        magnitudes[power] = deviation
    changed = (magnitudes != parameters.magnitudes).any()
    return (first, replace(parameters, basis=basis, magnitudes=magnitudes)) if changed else None


def _regress_on_earlier(information: Floats, column: int) -> tuple[Floats, float]:
    """Regresses a column y on the earlier ones, X. Returns the slopes, and the sum of squares that remains."""
    gram = information[:column, :column]  # XᵀX
    products = information[:column, column]  # Xᵀy
    # Solve XᵀX · slopes = Xᵀy with a unit diagonal, so that the columns' units do not matter.
    scale = np.sqrt(np.maximum(np.diag(gram), 0))
    scale[scale == 0] = 1
    slopes = np.linalg.lstsq(gram / np.outer(scale, scale), products / scale, rcond=None)[0] / scale
    # yᵀy - slopes · Xᵀy
    return slopes, float(information[column, column] - slopes @ products)
