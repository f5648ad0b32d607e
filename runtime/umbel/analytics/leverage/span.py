"""Finds small sets of rows that a result sets apart.

A mean or a regression publishes sums of an outcome, each weighted by one column of a matrix: the indicator of a group,
or a term of a model. A reader can combine these sums freely. So the result reveals a set of rows if the columns span
a vector that is 0 in all other rows. That depends on the span alone, and not on how the columns are coded.

The search uses leverages. If the span holds the indicator of k rows, each of them has a leverage of 1/k or more. So the
silos set the rows with a high leverage aside, and sum the products of the others. A direction in which those products
vanish describes only rows that were set aside.

Take 100 rows and the terms "smoker" (50 rows) and "smoker or diabetic" (53 rows). Their difference is the indicator of
3 rows, which so have a leverage of at least 1/3. Without these rows the difference is 0 everywhere, and vanishes.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from umbel.analytics.rows import Floats

NEAR_ONE = 0.95  # a row with this leverage all but decides its own fitted value
DEPENDENT = 1e-12  # an eigenvalue of a correlation matrix that is only rounding
VANISHED = 1e-9  # likewise, of the products in an orthonormal basis
MAX_WEIGHT = 2.0  # of the secret weights

# A basis has one combination of the matrix's columns in each line. Adds up the silos' `sum_low_leverage_rows`.
Ask = Callable[[Floats, Sequence[Floats]], Mapping[str, Any]]


# ---- in a silo. A block is the transposed matrix of some rows.


def sum_products(blocks: Iterable[Floats], basis: Floats) -> dict[str, Any]:
    """Sums the products of each pair of the basis's combinations, and the third and fourth powers of each."""
    pairs = np.zeros((len(basis), len(basis)))
    powers = np.zeros((2, len(basis)))
    for block in blocks:
        values = basis @ block
        squares = values * values
        pairs += values @ values.T
        powers += (squares * values).sum(axis=1), (squares * squares).sum(axis=1)
    return {"products": pairs, "powers": powers}


def sum_low_leverage_rows(
    blocks: Iterable[Floats],
    basis: Floats,
    measures: Sequence[Floats],
    min_count: int,
    secret: np.random.Generator,
    stratum: int = 0,
    *,
    small_strata: bool = False,
) -> dict[str, Any]:
    """Counts the high-leverage rows, and sums the products of the other rows.

    The products get secret weights, which preserve the directions in which they vanish. Without the weights, the
    difference from the products of all rows would show the server the rows that were set aside.

    Args:
        measures: Orthonormal bases. A row is set aside if its leverage is high in any of them.
        stratum: The silo's row count, if the silo has its own intercept.
        small_strata: Lets that intercept at most double a leverage. In a silo with few rows, the intercept alone would
            give every row a high leverage, although it is not published. Doubling restores what centering takes from
            rows that make up at most half of their silo.
    """
    kept = np.zeros((len(basis), len(basis)))
    sums = np.zeros(len(basis))
    total = 0.0
    aside = 0
    lone = 0
    for block in blocks:
        leverage = np.max([np.square(measure @ block).sum(axis=0) for measure in measures], axis=0)
        if stratum:
            leverage += np.minimum(leverage, 1 / stratum) if small_strata else 1 / stratum
        # Above 1 / min_count, and below 1 / (min_count - 1), so that floating point decides no case.
        high = leverage >= 1 / (min_count - 0.5)
        aside += int(high.sum())
        lone += int((leverage >= NEAR_ONE).sum())
        values = basis @ block
        weights = secret.uniform(1, MAX_WEIGHT, len(high)) * ~high
        kept += (values * weights) @ values.T
        sums += values @ weights
        total += weights.sum()
    if stratum and total:  # center the rows that are kept on their own mean
        kept -= np.outer(sums, sums) / total
    return {"kept": kept, "aside": aside, "lone": lone}


# ---- at the server


@dataclass(frozen=True, slots=True)
class Exposure:
    """The result of the search for small sets of rows in a span.

    Attributes:
        few: A basis of the directions that describe too few rows, or None if there are none.
        lone: Whether a row has a leverage near 1.
    """

    few: Floats | None
    lone: bool


def orthonormal(pairs: Floats) -> Floats:
    """Returns an orthonormal basis of the span of columns with these sums of products."""
    lengths = np.sqrt(np.diag(pairs))
    scale = np.divide(1, lengths, out=np.zeros_like(lengths), where=lengths > 0)
    # The eigenvectors of the correlations are orthogonal combinations, each with its eigenvalue as its squared length.
    values, vectors = np.linalg.eigh(pairs * np.outer(scale, scale))
    is_independent = values > DEPENDENT
    return np.asarray((vectors[:, is_independent] / np.sqrt(values[is_independent])).T * scale)


def find_exposure(ask: Ask, basis: Floats, min_count: int) -> Exposure:
    """Searches the span of the orthonormal ``basis``. This takes one question, unless some rows have high leverage."""
    if not len(basis):
        return Exposure(few=None, lone=False)
    first = ask(basis, [basis])
    few = _find_small_cell(ask, basis, first)
    return Exposure(_find_few_outliers(ask, basis, first, min_count) if few is None else few, bool(first["lone"]))


def _find_vanishing(answer: Mapping[str, Any], basis: Floats) -> Floats:
    """Returns the directions that are 0 in all rows that were not set aside."""
    values, vectors = np.linalg.eigh(answer["kept"])
    return np.asarray(vectors[:, values < VANISHED].T @ basis)


def _find_small_cell(ask: Ask, basis: Floats, answer: Mapping[str, Any]) -> Floats | None:
    """Narrows the span to the vanishing directions, until none is left or they stay the same. The indicator of a small
    set survives each narrowing. What survives describes fewer than `min_count` rows for each of its directions."""
    while answer["aside"] and len(narrower := _find_vanishing(answer, basis)):
        if len(narrower) == len(basis):
            return basis
        basis = narrower
        answer = ask(narrower, [narrower])
    return None


def _find_few_outliers(ask: Ask, basis: Floats, answer: Mapping[str, Any], min_count: int) -> Floats | None:
    """Returns the directions that isolate a few outlying rows, or None if there are none.

    If a few rows differ from the rest by unequal amounts, the largest can hide the others. So this sets rows aside
    again by their leverage among the rest, as long as they are few.
    """
    measures = [basis]
    aside_before = 0
    while aside_before < answer["aside"] < min_count:
        vanishing = _find_vanishing(answer, basis)
        if len(vanishing):
            return vanishing
        # The secret weights can have shrunk the leverages by up to their maximum, which this factor undoes.
        measures.append(np.sqrt(MAX_WEIGHT) * orthonormal(answer["kept"]) @ basis)
        aside_before = answer["aside"]
        answer = ask(basis, measures)
    return None
