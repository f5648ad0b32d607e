"""The weighted mean of values of any magnitude, with the same bits in any order of addition. Buffers are averaged so.

A value is written in base 2^24. For each component the four highest digit positions that any value has used are summed
as integers, each by itself, with integer weights. Lower positions are dropped, whether their values came early or late.
The sum is divided exactly and rounded once. So the mean lies between the smallest and the largest value, and the mean
of equal values is that value.

An example in base 10, with two positions and equal weights: 47 arrives, and the sums of the tens and ones are (4, 7).
Then 310 arrives. The window moves up to the hundreds and tens, which drops the 7, and the sums are (3, 4 + 1). The
other order gives the same, because no carry has moved a part of a dropped digit into a position that stays.
"""

import itertools
import math
from typing import Any

import numpy as np
from numpy.typing import NDArray

DIGIT_BITS = 24
DIGITS = 4  # with one bit in the first, they still hold the 53 bits of a float64
WEIGHT_BITS = 37  # for all weights together, so that neither a sum nor a step of the division overflows
MIN_POSITION = -46  # a position below that of every float64


def integer_weights(weights: NDArray[np.float64], bound: float) -> NDArray[np.int64]:
    """Scales weights by a power of two, and rounds them up. Numbers of examples keep their exact ratios.

    Args:
        bound: An upper bound on the sum of a round's weights.
    """
    scaled: NDArray[np.float64] = np.ldexp(weights, WEIGHT_BITS - math.frexp(bound)[1])
    return np.ceil(scaled).astype(np.int64)


def digit_positions(dtype: str) -> range:
    """Returns the positions that a value of this type can use, from the highest down. Position p is worth 2^(24p)."""
    if dtype == "int64":
        return range(2, -1, -1)  # the change of an integer is at most 2^53
    limits = np.finfo("float32" if dtype == "bfloat16" else dtype)  # which has the same exponents
    highest = (limits.maxexp - 1) // DIGIT_BITS
    lowest = (limits.minexp - limits.nmant) // DIGIT_BITS  # that of the smallest subnormal number
    return range(highest, lowest - 1, -1)


def weighted_digits(values: NDArray[Any], weight: int) -> NDArray[np.int64]:
    """Returns what one silo adds at every position, in one row for each value. Under masks nobody knows the highest
    position beforehand, so all are summed."""
    positions = digit_positions(values.dtype.name)
    rest = values.astype(np.float64)
    digits = np.empty((len(values), len(positions)), np.int64)
    with np.errstate(under="ignore"):
        for column, position in enumerate(positions):
            digit = np.trunc(np.ldexp(rest, -DIGIT_BITS * position))
            digits[:, column] = digit
            rest -= np.ldexp(digit, DIGIT_BITS * position)
    return digits * weight


def _align_with_mean(digits: NDArray[np.int64], weight: int) -> None:
    """Rewrites sums, with one row for each position, so that each begins where the first digit of its mean is.

    Only `DIGITS` positions are kept, and none may be wasted on a leading zero of the mean. In base 10, with a total
    weight of 50, the sum (1, 7, 3, 5) becomes (0, 0, 173, 5), since its mean of 34.7 begins at the tens.
    """
    # After carrying, the highest position has the sum's sign. The rest works on magnitudes.
    _carry(digits)
    sign = np.where(digits[0] < 0, -1, 1)
    digits *= sign
    _carry(digits)
    is_leading_zero = np.ones(digits.shape[1], bool)
    for higher, lower in itertools.pairwise(digits):
        is_leading_zero &= higher < weight
        lower[is_leading_zero] += higher[is_leading_zero] << DIGIT_BITS
        higher[is_leading_zero] = 0
    digits *= sign


def _carry(digits: NDArray[np.int64]) -> None:
    for lower, higher in itertools.pairwise(digits[::-1]):
        higher += lower >> DIGIT_BITS
        lower &= 2**DIGIT_BITS - 1


class ValueSum:
    """A weighted sum of values of any magnitude, which is the same in any order."""

    def __init__(self, count: int) -> None:
        self._top = np.full(count, MIN_POSITION, np.int16)  # the position of each component's first digit
        self._digits = np.zeros((DIGITS, count), np.int64)  # row r has the sums at the position top − r

    def clear(self) -> None:
        self._top[:] = MIN_POSITION
        self._digits[:] = 0

    def add(self, values: NDArray[Any], weights: NDArray[np.int64], where: slice) -> None:
        """Adds weighted values to the components in ``where``.

        Args:
            values: Finite values, with one row for each weight.
        """
        rest = values.astype(np.float64)
        largest = np.abs(rest).max(axis=0)
        self._raise_top(np.where(largest > 0, (np.frexp(largest)[1] - 1) // DIGIT_BITS, MIN_POSITION), where)
        # Scale each value so that its integer part is its digit at the top position. Then take off one digit at a time.
        with np.errstate(under="ignore"):
            np.ldexp(rest, -DIGIT_BITS * self._top[where], out=rest)
        for total in self._digits[:, where]:
            digit = rest.astype(np.int64)
            total += weights @ digit
            rest -= digit
            rest *= 2.0**DIGIT_BITS
            digit[...] = 0
        # The scratch arrays would reveal a part of an update.
        rest[...] = 0
        largest[...] = 0

    def load(self, totals: NDArray[np.int64], positions: range, weight: int) -> None:
        """Loads a sum from secure aggregation.

        Args:
            totals: The sum of the silos' `weighted_digits`, in which digits may have been carried. It is overwritten.
            weight: The sum of the weights.
        """
        _align_with_mean(totals.T, weight)
        # Keep DIGITS columns of each row, from its first one that is not zero. Beyond the last column they are zero.
        first = (totals != 0).argmax(axis=1)
        self._top[:] = positions[0] - first
        columns = first + np.arange(DIGITS)[:, np.newaxis]
        window = totals[np.arange(len(totals)), np.minimum(columns, len(positions) - 1)]
        self._digits[:] = np.where(columns < len(positions), window, 0)

    def _raise_top(self, needed: NDArray[Any], where: slice) -> None:
        """Moves each component's window up to the ``needed`` position. Its lowest sums fall out, and zeros enter."""
        rise = np.maximum(needed - self._top[where], 0)
        if rise.any():
            source = np.arange(DIGITS)[:, np.newaxis] - rise
            moved = np.take_along_axis(self._digits[:, where], np.maximum(source, 0), axis=0)
            self._digits[:, where] = np.where(source >= 0, moved, 0)
            self._top[where] += rise

    def mean(self, weight: int, where: slice) -> NDArray[np.float64]:
        """Returns the weighted mean of the components in ``where``.

        Args:
            weight: The sum of the weights.
        """
        # Long division, from the highest position down.
        remainder = np.zeros_like(self._digits[0, where])
        digits = []
        for total in self._digits[:, where]:
            digit, remainder = np.divmod((remainder << DIGIT_BITS) + total, weight)
            digits.append(digit)
        # Four digits would overflow an int64, while two are exact even as a float64.
        high = (digits[0] << DIGIT_BITS) + digits[1]
        low = (digits[2] << DIGIT_BITS) + digits[3]
        units = high * 2.0 ** (2 * DIGIT_BITS) + (low + remainder / weight)
        with np.errstate(under="ignore"):
            mean: NDArray[np.float64] = np.ldexp(units, DIGIT_BITS * (self._top[where] - (DIGITS - 1)))
        return mean
