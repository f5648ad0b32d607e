"""A fixed grid over all float32 values, on which the silos count their rows so that the server can choose bins.

A value's key is an integer with the same order. A cell of level 0 is the keys with the same first 12 bits, and each
further level divides a cell into 32.
"""

import numpy as np
from numpy.typing import NDArray

from umbel.analytics.trees.model import Integers, to_float32

SIZES = (1 << 20, 1 << 15, 1 << 10, 1 << 5, 1)  # keys in a cell of each level
FIRST_CELLS = 1 << 12
PARTS = 32
SIGN = np.uint32(1 << 31)


def keys_of(values: NDArray[np.float64]) -> NDArray[np.uint32]:
    """Leaves out missing values."""
    bits = to_float32(values[~np.isnan(values)]).view(np.uint32)
    # Flip all bits of a negative number, and only the sign of another. The integers then sort like the floats.
    return bits ^ ((bits.view(np.int32) >> 31).view(np.uint32) | SIGN)


def value_of(key: int) -> float:
    bits = np.array(key, np.uint32)
    value = float((bits ^ SIGN if bits >= SIGN else ~bits).view(np.float32))
    return value + 0.0 if np.isfinite(value) else float(np.finfo(np.float32).max)


def parts_of(level: int, parents: Integers) -> Integers:
    """Returns the first keys of the cells of ``level`` within the cells that begin at ``parents``."""
    if level == 0:
        return np.arange(FIRST_CELLS) * SIZES[0]
    return (parents[:, None] + np.arange(PARTS) * SIZES[level]).ravel()


def counts_in(values: NDArray[np.float64], level: int, parents: Integers) -> Integers:
    """Returns the number of values in each cell of `parts_of`."""
    keys = keys_of(values)
    if level == 0:
        return np.bincount(keys >> 20, minlength=FIRST_CELLS)
    keys.sort()
    bounds = (parents[:, None] + np.arange(PARTS + 1) * SIZES[level]).astype(np.uint32)
    return np.diff(np.searchsorted(keys, bounds)).ravel()
