"""Computes the weighted sum of updates so that it has the same bits in any order of addition.

Updates arrive in an order that the network decides, and a floating-point sum depends on its order. With such a sum no
run could be repeated. This module is why the same seed and members give the same model in a simulation and on a
cluster. It keeps no update, so its memory does not grow with the number of silos.

Each product of weight and component is rounded to an integer number of equal steps, and these numbers are added as
integers. Integer addition does not depend on the order.

The rounding needs one floating-point addition. Weights are divided by a bound that is known when the round opens, so
that they sum to at most 1. Let 2^e be at least the largest magnitude of a scaled component, and M = 1.5·2^(e+1). Adding
M to a product rounds it to steps of 2^(e−51). The bit pattern of the result, read as an integer, is the pattern of M
plus the number of steps. The patterns are summed modulo 2^64, and at the end the patterns of M are subtracted. The sum
of the products stays within ±2^e, so the same relation turns it back into a float.

For example, a bound of 1 gives M = 3. All floats from 2 to 4 have one exponent, and are 2^−51 apart. The products 0.5
and −0.25 become 3.5 and 2.75, whose patterns are that of M plus 2^50 and minus 2^49. Their sum, less one pattern of M,
is the pattern of 3.25. Subtracting M leaves 0.25.

The rounding error of a product is at most 2^(e−52). For trained components this is far below the precision of float32
if the weights are similar. But if one member declares far more examples than the others and then does not return, the
error can be as large as the others' updates. Such a round is called fine: its rounding errors, the residuals, are
summed too, in finer steps.

Buffers and integers have no such bound. They are summed by `value_sum`.
"""

import math
import struct
from collections.abc import Iterator
from fractions import Fraction
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.value_sum import DIGIT_BITS, ValueSum, digit_positions, integer_weights, weighted_digits
from umbel.common import cores
from umbel.fused import loops
from umbel.tensors.layout import Layout, Region

BLOCK = 64 * 1024  # values; a block and its products fit into the second-level cache
SPAN = 64 * BLOCK  # values that one thread adds at a time
RESIDUAL_BITS = 32
RESIDUAL_SCALE = 2.0**-RESIDUAL_BITS  # the M of the residuals, divided by M; it leaves room for 2^20 updates
MAX_STEPS = 2**51 + 2**32  # in a sum, with room for rounding

Floats = NDArray[np.float64]
Integers = NDArray[np.int64]


def rounding_offset(bound: float) -> float:
    """Returns M (see above) for values up to ``bound`` in magnitude."""
    mantissa, exponent = math.frexp(bound)  # bound = mantissa · 2^exponent, 0.5 ≤ mantissa < 1
    return 1.5 * 2.0 ** (exponent if mantissa == 0.5 else exponent + 1)


class Accumulator:
    """A weighted sum of updates that is the same in any order, with 8 bytes for each trained component. Its memory is
    used again in every round.

    An ``index`` is always that of a region in the layout: a run of values with one dtype, all trained or all not.
    """

    def __init__(self, layout: Layout) -> None:
        self.layout = layout
        regions = dict(enumerate(layout.regions))
        self._sums = {index: np.zeros(region.count, np.int64) for index, region in regions.items() if region.trained}
        self._residuals: dict[int, Integers] = {}
        self._buffer_sums = {index: ValueSum(region.count) for index, region in regions.items() if not region.trained}
        self._integer_weight = 0  # the sum of the weights as `ValueSum` counts them
        self._scratch = np.empty((2, BLOCK))
        self.members = 0
        self._weight = Fraction()
        self._weight_bound = 1.0
        self._offset = 1.5  # M
        self._fine = False
        self._loaded = False  # the sums are numbers of steps, without the patterns of M

    @property
    def weight(self) -> float:
        """The sum of the weights so far. It is exact, and therefore the same in any order too."""
        return float(self._weight)

    def reset(self, *, weight_bound: float, trained_bound: float, fine: bool = False) -> None:
        """Starts a round. This is fast, because the first update overwrites the sums of the last round.

        Args:
            weight_bound: An upper bound on the sum of the round's weights.
            trained_bound: An upper bound on the magnitude of any scaled trained component.
            fine: Also sum the rounding errors of trained components. This takes 8 more bytes per component from the
                first such round on.
        """
        if fine and not self._residuals:
            self._residuals = {index: np.zeros(len(total), np.int64) for index, total in self._sums.items()}
        self._forget_updates()
        self._fine = fine
        self._weight_bound = weight_bound
        self._offset = rounding_offset(trained_bound)

    def _forget_updates(self) -> None:
        for buffer_sum in self._buffer_sums.values():
            buffer_sum.clear()
        self.members = 0
        self._weight = Fraction()
        self._integer_weight = 0
        self._loaded = False

    def fold(self, update: NDArray[np.uint8], weight: float, scale: float = 1.0, *, wipe: bool = False) -> None:
        """Adds one update to the sum.

        Args:
            scale: A factor for the trained components only.
            wipe: Overwrite the update with zeros, block by block while each block is still in the cache.
        """
        factor = weight / self._weight_bound * scale
        buffer_weights = self._add_integer_weights(np.array([weight]))
        for index, region in enumerate(self.layout.regions):
            values = region.of(update)
            if region.trained:
                cores.each(partial(self._fold_span, index, values, factor, wipe), range(0, region.count, SPAN))
                continue
            for start in range(0, region.count, BLOCK):
                block = slice(start, start + BLOCK)
                self._buffer_sums[index].add(values[np.newaxis, block], buffer_weights, block)
                if wipe:
                    values[block] = 0
        self.members += 1
        self._weight += Fraction(weight)

    def _fold_span(self, index: int, values: NDArray[Any], factor: float, wipe: bool, first: int) -> None:
        """Adds the `SPAN` values from ``first`` on. Spans run in parallel, so each has its own scratch memory."""
        scratch = np.empty((2 if self._fine else 1, min(BLOCK, len(values))))
        for start in range(first, min(first + SPAN, len(values)), BLOCK):
            block = slice(start, start + BLOCK)
            total = self._sums[index][block]
            residuals = self._residuals[index][block] if self._fine else None
            self._add_block(values[block], factor, total, residuals, scratch, overwrite=not self.members)
            if wipe:
                values[block].view(np.uint8).fill(0)
        scratch.fill(0)  # it would reveal a part of this update

    def fold_rows(self, updates: NDArray[np.uint8], weights: Floats, scales: Floats) -> None:
        """Add many small updates, one in each row. The sum has the same bits as with `fold`."""
        factors = (weights / self._weight_bound * scales)[:, np.newaxis]
        buffer_weights = self._add_integer_weights(weights)
        for index, region in enumerate(self.layout.regions):
            values = region.of_rows(updates)
            for start in range(0, region.count, BLOCK):
                block = slice(start, min(start + BLOCK, region.count))
                rows = BLOCK // (block.stop - block.start)  # as many as fit into the scratch memory
                for first in range(0, len(updates), rows):
                    group = slice(first, first + rows)
                    if region.trained:
                        overwrite = self.members == 0 and first == 0
                        self._add_rows(values[group, block], factors[group], index, block, overwrite=overwrite)
                    else:
                        self._buffer_sums[index].add(values[group, block], buffer_weights[group], block)
        self.members += len(updates)
        self._weight += _exact_sum(weights)

    def _add_integer_weights(self, weights: Floats) -> Integers:
        """Returns the weights as the integers that `ValueSum` needs, and adds them to the round's total."""
        integers = integer_weights(weights, self._weight_bound)
        self._integer_weight += int(integers.sum())
        return integers

    def _add_rows(
        self, values: NDArray[np.generic], factors: Floats, index: int, block: slice, *, overwrite: bool
    ) -> None:
        """Like `_add_block`, with one row of ``values`` and one factor for each update."""
        offset = self._offset
        products = self._scratch[0, : values.size].reshape(values.shape)
        products[...] = values
        products *= factors
        # A fine round still needs the products after they are rounded.
        spare = self._scratch[1, : values.size].reshape(values.shape) if self._fine else products
        rounded = np.add(products, offset, out=spare)
        targets = [(rounded, self._sums[index][block])]
        if self._fine:
            products -= rounded - offset  # exact
            products += offset * RESIDUAL_SCALE
            targets.append((products, self._residuals[index][block]))
        for summands, total in targets:
            if overwrite:
                total[...] = 0
            total += np.add.reduce(summands.view(np.int64), axis=0)

    def _add_block(
        self,
        values: NDArray[np.generic],
        factor: float,
        total: Integers,
        residuals: Integers | None,
        scratch: Floats,
        *,
        overwrite: bool,
    ) -> None:
        """Adds the bit patterns of ``values`` × ``factor`` + M to ``total``.

        Args:
            residuals: The sum of the rounding errors, in a fine round.
            scratch: One row for the products, and a second row if there are ``residuals``.
            overwrite: Whether the sums still hold the previous round's values.
        """
        offset = self._offset
        # The compiled loop gives the same bits. It returns False if it is not available for these arrays.
        if residuals is None and loops.add_to_sum(values, factor, offset, total, overwrite=overwrite):
            return
        # The patterns of the first update are the sum, so they are computed in the sum's own memory.
        in_place = overwrite and residuals is None
        products = total.view(np.float64) if in_place else scratch[0, : len(values)]
        products[...] = values  # to float64 before multiplying: a float32 product would be rounded twice
        products *= factor
        if residuals is None:
            products += offset
            if not in_place:
                total += products.view(np.int64)
            return
        if overwrite:
            total.fill(0)
            residuals.fill(0)
        rounded = np.add(products, offset, out=scratch[1, : len(values)])
        total += rounded.view(np.int64)
        # The residual is the product minus its rounded value, which is exact. It is summed with a smaller M.
        rounded -= offset
        products -= rounded
        products += offset * RESIDUAL_SCALE
        residuals += products.view(np.int64)

    # ---- under secure aggregation, each silo rounds its own update and the server only adds

    @staticmethod
    def count_words(layout: Layout, *, fine: bool) -> int:
        """Returns the number of 64-bit integers that `encode` yields for a whole update."""
        return sum(region.count * _words_per_value(region, fine) for region in layout.regions)

    def encode(self, index: int, values: NDArray[Any], weight: float, scale: float) -> Iterator[Integers]:
        """Yields what `fold` would add for at most `BLOCK` values of a region: for a trained value its number of steps,
        followed by that of its rounding error in a fine round; for any other its `weighted_digits`."""
        region = self.layout.regions[index]
        width = _words_per_value(region, self._fine)
        if not region.trained:
            (buffer_weight,) = integer_weights(np.array([weight]), self._weight_bound)
            for start in range(0, len(values), BLOCK // width):
                yield weighted_digits(values[start : start + BLOCK // width], buffer_weight).reshape(-1)
            return
        words = np.empty((len(values), width), np.int64)
        steps = words[:, 0]
        residuals = words[:, 1] if self._fine else None
        self._add_block(values, weight / self._weight_bound * scale, steps, residuals, self._scratch, overwrite=True)
        # Without the pattern of M, the signed number of steps is left.
        steps -= _bit_pattern(self._offset, 1)
        if residuals is not None:
            residuals -= _bit_pattern(self._offset * RESIDUAL_SCALE, 1)
        yield words.reshape(-1)

    def load(self, words: Integers, weights: Floats) -> int | None:
        """Takes the sum of the encoded updates with these weights from the start of ``words``, without a copy. Returns
        how many words it has taken; None if they are out of range."""
        start = 0
        buffer_weight = int(self._add_integer_weights(weights).sum())
        for index, region in enumerate(self.layout.regions):
            width = _words_per_value(region, self._fine)
            part = words[start : start + region.count * width].reshape(-1, width)
            start += part.size
            # The server could not check the masked updates. But valid ones cannot add up to more than this.
            limit = MAX_STEPS if region.trained else buffer_weight << DIGIT_BITS
            if max(int(part.max()), -int(part.min())) > limit:
                return None
            if not region.trained:
                self._buffer_sums[index].load(part, digit_positions(region.dtype), buffer_weight)
                continue
            self._sums[index] = part[:, 0]
            if self._fine:
                self._residuals[index] = part[:, 1]
        self.members = len(weights)
        self._weight = _exact_sum(weights)
        self._loaded = True
        return start

    def mean(self, index: int, start: int, stop: int) -> Floats:
        """Returns the weighted mean of the components ``start:stop`` of a region, at most `BLOCK` of them.

        At least one update must have been added. The next call overwrites the returned array.
        """
        if index in self._buffer_sums:
            return self._buffer_sums[index].mean(self._integer_weight, slice(start, stop))
        mean = self._to_floats(self._sums[index][start:stop], self._offset, self._scratch[0])
        if self._fine:
            mean += self._to_floats(self._residuals[index][start:stop], self._offset * RESIDUAL_SCALE, self._scratch[1])
        # The weights were divided by their bound, which is more than their sum if a member has not returned.
        factor = self._weight_bound / self.weight
        if factor != 1:
            mean *= factor
        return mean

    def _to_floats(self, total: NDArray[np.int64], offset: float, out: Floats) -> Floats:
        out = out[: len(total)]
        # With exactly one pattern of M, the integer reads as the float M + sum. It has one for each update, or none
        # after `load`.
        patterns = _bit_pattern(offset, -1 if self._loaded else self.members - 1)
        if not loops.read_sum(total, patterns, offset, out):
            np.subtract(total, patterns, out=out.view(np.int64))
            out -= offset
        return out

    def clear(self) -> None:
        """Overwrite the sums. After an abandoned round they may hold very few updates and must not stay in memory."""
        for total in (*self._sums.values(), *self._residuals.values()):
            total[:] = 0
        self._forget_updates()


def _words_per_value(region: Region, fine: bool) -> int:
    if region.trained:
        return 2 if fine else 1
    return len(digit_positions(region.dtype))


def _exact_sum(weights: Floats) -> Fraction:
    """Sum without rounding. Most weights are integers, which are faster than fractions."""
    numbers = weights.tolist()
    if all(map(float.is_integer, numbers)):
        return Fraction(sum(map(int, numbers)))
    return sum(map(Fraction, numbers), Fraction())


def _bit_pattern(value: float, times: int) -> int:
    """Returns ``times`` × the bit pattern of ``value``, modulo 2^64, as an int64."""
    pattern = int(struct.unpack("<q", struct.pack("<d", value))[0]) * times
    return (pattern + 2**63) % 2**64 - 2**63
