"""Checks that every component of an update is finite and within its limit.

For most blocks a dot product is enough: no component is larger than the root of the sum of squares, and that sum is not
finite if a component is not. Only if the sum exceeds the square of the limit are the components themselves compared.
"""

import math
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.accumulator import BLOCK
from umbel.common.values import value
from umbel.tensors.layout import FLOATS, Layout, Region, is_float

NOT_FINITE = "NOT_FINITE"
OUT_OF_RANGE = "OUT_OF_RANGE"
INTEGER_BOUND = 2**53  # for the change of an integer, so that it is exact as a float64

# Rounding never makes the float32 sum of squares of a block smaller than this part of the true one.
ROUNDING_MARGIN = 0.99


@value
class ValueCheck:
    """The result of checking the values of one update.

    Attributes:
        norm: The 2-norm of the trained components.
        fault: A name of the protocol's RejectReason, or None.
    """

    norm: float
    fault: str | None


def examine(update: NDArray[np.uint8], layout: Layout, max_abs: float) -> ValueCheck:
    """Checks the values of one update, and computes its norm.

    Args:
        max_abs: The limit for the magnitude of trained components.
    """
    squares = 0.0
    for region in layout.regions:
        values = region.of(update)
        for start in range(0, region.count, BLOCK):
            square, fault = examine_block(values[start : start + BLOCK], region, max_abs)
            if fault:
                return ValueCheck(0.0, fault)
            squares += square
    return ValueCheck(math.sqrt(squares), None)


def examine_block(values: NDArray[Any], region: Region, max_abs: float) -> tuple[float, str | None]:
    """Returns what a block adds to the square of the update's norm, and its fault."""
    if region.trained:
        limit = max_abs
    elif region.dtype in FLOATS:
        limit = math.inf  # a buffer, such as a variance, may have any finite value
    else:
        limit = INTEGER_BOUND
    with np.errstate(over="ignore", invalid="ignore"):
        square, fault = _check_limit(values, limit)
    return square if region.trained else 0.0, fault


def examine_rows(updates: NDArray[np.uint8], layout: Layout, max_abs: float) -> list[ValueCheck]:
    """Checks many small updates, one per row. Only updates with a large sum of squares are checked individually."""
    if len(updates) == 1 or not all(region.trained for region in layout.regions):
        return [examine(update, layout, max_abs) for update in updates]
    squares = np.zeros(len(updates))
    with np.errstate(over="ignore", invalid="ignore"):
        for region in layout.regions:
            values: NDArray[Any] = region.of_rows(updates)
            for start in range(0, region.count, BLOCK):
                block = widened(values[:, start : start + BLOCK])
                squares += np.vecdot(block, block)
    safe_square = ROUNDING_MARGIN * max_abs * max_abs
    return [
        ValueCheck(math.sqrt(square), None) if square <= safe_square else examine(updates[row], layout, max_abs)
        for row, square in enumerate(squares.tolist())
    ]


def widened(block: NDArray[Any]) -> NDArray[Any]:
    """Returns 16-bit floats as float32, so that the sum of their squares cannot overflow."""
    return block.astype(np.float32) if block.itemsize == 2 and block.dtype.kind not in "iu" else block


def is_finite(block: NDArray[Any]) -> bool:
    """Whether every value of a block is finite."""
    block = widened(block)
    # The dot product is faster, but can overflow although every value is finite.
    return math.isfinite(np.dot(block, block)) or bool(np.isfinite(block).all())


def _check_limit(block: NDArray[np.generic], limit: float) -> tuple[float, str | None]:
    """Returns (sum of squares, fault). For integers the sum is not needed and 0."""
    if not is_float(block.dtype):
        beyond = int(block.min()) < -limit or int(block.max()) > limit
        return 0.0, OUT_OF_RANGE if beyond else None
    block = widened(block)
    square = float(np.dot(block, block))
    if square < ROUNDING_MARGIN * limit * limit:
        return square, None
    if not np.isfinite(block).all():
        return square, NOT_FINITE
    if max(-float(block.min()), float(block.max())) > limit:
        return square, OUT_OF_RANGE
    # The values are valid, but so large that their squares may have overflowed in float32.
    doubles = block.astype(np.float64)
    return float(np.dot(doubles, doubles)), None
