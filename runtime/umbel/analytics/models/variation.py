"""Disclosure rules for models that compare rows only within a silo: Cox models, and models with `adjustForSilo`.

A silo in which a term is constant says nothing about its coefficient. If 500 patients of twelve centers all had one
drug, and a center of four tried two, then the drug's coefficient describes these four. So only the rows of the silos in
which a term varies count for it.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from umbel.analytics.rows import Floats
from umbel.analytics.suppression import Mask, small
from umbel.sdk.questions import ProgramError

ROWS_PER_PARAMETER = 3
ROUNDING = 1e-12  # values that differ by less than this share are the same


class TermVariation:
    """The lowest and the highest value of each term in one silo, and how many rows have them. Only counts are sent."""

    def __init__(self, width: int) -> None:
        self._rows = 0
        self._ends = np.full((2, width), np.inf)  # the minima of the terms, and of their negatives
        self._at_ends = np.zeros((2, width), np.int64)

    def add(self, matrix: Floats) -> None:
        """Updates each term's extremes and their counts from a matrix of shape (terms, rows)."""
        self._rows += matrix.shape[1]
        for ends, counts, sign in zip(self._ends, self._at_ends, (1, -1), strict=True):
            values = sign * matrix
            lowest = np.minimum(ends, values.min(axis=1, initial=np.inf))
            bound = lowest + ROUNDING * abs(lowest)
            # The earlier count still holds only if this batch has no lower value.
            counts[:] = counts * (ends <= bound) + (values <= bound[:, None]).sum(axis=1)
            ends[:] = lowest

    def answer(self) -> dict[str, Any]:
        """Returns the counts from which the server learns how each term varies within silos.

        The entry ``apart`` counts the rows above each term's minimum, and the rows below its maximum.
        """
        apart = self._rows - self._at_ends
        varies = apart.any(axis=0).astype(np.int64)
        return {"varyingSilos": varies, "varyingRows": varies * self._rows, "apart": apart}


def check_variation(sums: Mapping[str, Any], active: Mask, names: Sequence[str], min_count: int) -> None:
    """Checks that each term of the model rests on enough rows.

    A term that varies in no silo passes, since the fit reports it as collinear.

    Args:
        sums: The sum of the silos' `TermVariation`.

    Raises:
        ProgramError: A term rests on too few rows.
    """
    remedy = "only silos in which a term varies count for it, so remove the term, or merge levels"
    for term in np.flatnonzero(small(sums["apart"], min_count).any(axis=0) & active).tolist():
        fault = f"{names[term]} singles out fewer than {min_count} rows within their silos"
        raise ProgramError(f"{fault}; {remedy}")
    # Each silo's own baseline uses up one row. Terms may vary in the same silos, so each needs enough rows for itself
    # and for all terms that have fewer.
    spare = sums["varyingRows"] - sums["varyingSilos"]
    terms = sorted(np.flatnonzero(active & (spare > 0)).tolist(), key=lambda term: spare[term])
    for number, term in enumerate(terms, 1):
        if spare[term] < ROWS_PER_PARAMETER * number:
            fault = f"the silos in which {names[term]} varies have fewer than {ROWS_PER_PARAMETER} rows per parameter"
            raise ProgramError(f"TooManyParameters: {fault}; {remedy}")
