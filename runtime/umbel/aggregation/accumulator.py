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

The rounding error of a product is at most 2^(e−52). For trained components this is far below the precision of float32
if the weights are similar. But if one member declares far more examples than the others and then does not return, the
error can be as large as the others' updates. In such a round the errors are summed too, in finer steps.

Buffers and integers have no such bound. They are summed by `value_sum`.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Iterator
from fractions import Fraction
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.value_sum import BITS, ValueSum, integer_weights, positions_of, weighted_digits
from umbel.common import cores
from umbel.fused import loops
from umbel.tensors.layout import Layout, Region

BLOCK = 64 * 1024  # values; a block and its products fit into the second-level cache
SPAN = 64 * BLOCK  # values that one thread adds at a time
REST_BITS = 32
REST = 2.0**-REST_BITS  # the M of the rounding errors, divided by M; it leaves room for 2^20 updates
MOST_STEPS = 2**51 + 2**32  # in a sum, with room for rounding

Floats = NDArray[np.float64]
Integers = NDArray[np.int64]


def magic(bound: float) -> float:
    """Returns M (see above) for values up to ``bound`` in magnitude."""
    mantissa, exponent = math.frexp(bound)  # bound = mantissa · 2^exponent, 0.5 ≤ mantissa < 1
    return 1.5 * 2.0 ** (exponent if mantissa == 0.5 else exponent + 1)


class Accumulator:
    """A weighted sum of updates that is the same in any order, with 8 bytes for each trained component. Its memory is
    used again in every round.
    """

    def __init__(self, layout: Layout) -> None:
        self.layout = layout
        regions = dict(enumerate(layout.regions))
        self._sums = {index: np.zeros(region.count, np.int64) for index, region in regions.items() if region.trained}
        self._rests: dict[int, NDArray[np.int64]] = {}
        self._values = {index: ValueSum(region.count) for index, region in regions.items() if not region.trained}
        self._value_weight = 0
        self._both = np.empty((2, BLOCK))
        self._block, self._rounded = self._both
        self.members = 0
        self._weight = Fraction()
        self._weight_bound = 1.0
        self._magic = 1.5
        self._fine = False
        self._loaded = False  # the sums are numbers of steps, without the patterns of M

    @property
    def weight(self) -> float:
        """The sum of the weights so far. It is exact, and therefore the same in any order too."""
        return float(self._weight)

    def reset(self, *, weight_bound: float, trained_bound: float, fine: bool = False) -> None:
        """Start a round. This is fast, because the first update overwrites the sums of the last round.

        ``weight_bound``: at least the sum of all weights to come. ``trained_bound``: at least the magnitude of any
        scaled trained component. ``fine``: sum the rounding errors of trained components too. This takes 8 more bytes
        for each component from the first such round on.
        """
        if fine and not self._rests:
            self._rests = {index: np.zeros(len(total), np.int64) for index, total in self._sums.items()}
        self._forget()
        self._fine = fine
        self._weight_bound = weight_bound
        self._magic = magic(trained_bound)

    def _forget(self) -> None:
        for values in self._values.values():
            values.clear()
        self.members = 0
        self._weight = Fraction()
        self._value_weight = 0
        self._loaded = False

    def fold(self, update: NDArray[np.uint8], weight: float, scale: float = 1.0, *, wipe: bool = False) -> None:
        """Add one update. ``scale`` applies to trained components only. ``wipe``: overwrite the update with zeros,
        block by block while each is still in the cache."""
        factor = weight / self._weight_bound * scale
        whole = self._count_weights(np.array([weight]))
        for index, region in enumerate(self.layout.regions):
            values = region.of(update)
            if region.trained:
                cores.each(partial(self._fold_span, index, values, factor, wipe), range(0, region.count, SPAN))
                continue
            for start in range(0, region.count, BLOCK):
                block = slice(start, start + BLOCK)
                self._values[index].add(values[np.newaxis, block], whole, block)
                if wipe:
                    values[block] = 0
        self.members += 1
        self._weight += Fraction(weight)

    def _fold_span(self, index: int, values: NDArray[Any], factor: float, wipe: bool, first: int) -> None:
        scratch = np.empty((2 if self._fine else 1, min(BLOCK, len(values))))
        for start in range(first, min(first + SPAN, len(values)), BLOCK):
            block = slice(start, start + BLOCK)
            rests = self._rests[index][block] if self._fine else None
            self._add(values[block], factor, self._sums[index][block], rests, scratch, overwrite=not self.members)
            if wipe:
                values[block].view(np.uint8).fill(0)
        scratch.fill(0)  # it would reveal a part of this update

    def fold_rows(self, updates: NDArray[np.uint8], weights: Floats, scales: Floats) -> None:
        """Add many small updates, one in each row. The sum has the same bits as with `fold`."""
        factors = (weights / self._weight_bound * scales)[:, np.newaxis]
        whole = self._count_weights(weights)
        for index, region in enumerate(self.layout.regions):
            values = region.of_rows(updates)
            for start in range(0, region.count, BLOCK):
                block = slice(start, min(start + BLOCK, region.count))
                rows = BLOCK // (block.stop - block.start)
                for first in range(0, len(updates), rows):
                    group = slice(first, first + rows)
                    if region.trained:
                        overwrite = not (self.members or first)
                        self._add_rows(values[group, block], factors[group], index, block, overwrite=overwrite)
                    else:
                        self._values[index].add(values[group, block], whole[group], block)
        self.members += len(updates)
        self._weight += _exact_sum(weights)

    def _count_weights(self, weights: Floats) -> NDArray[np.int64]:
        whole = integer_weights(weights, self._weight_bound)
        self._value_weight += int(whole.sum())
        return whole

    def _add_rows(
        self, values: NDArray[np.generic], factors: Floats, index: int, block: slice, *, overwrite: bool
    ) -> None:
        """``overwrite``: the sums still hold the previous round's values."""
        offset = self._magic
        products = self._block[: values.size].reshape(values.shape)
        products[...] = values
        products *= factors
        spare = self._rounded[: values.size].reshape(values.shape) if self._fine else products
        rounded = np.add(products, offset, out=spare)
        targets = [(rounded, self._sums[index][block])]
        if self._fine:
            products -= rounded - offset  # exact
            products += offset * REST
            targets.append((products, self._rests[index][block]))
        for terms, total in targets:
            if overwrite:
                total[...] = 0
            total += np.add.reduce(terms.view(np.int64), axis=0)

    def _add(
        self,
        values: NDArray[np.generic],
        factor: float,
        total: Integers,
        rests: Integers | None,
        scratch: Floats,
        *,
        overwrite: bool,
    ) -> None:
        """``scratch``: a row for the products, and with ``rests`` a second one. ``overwrite``: as for `_add_rows`."""
        offset = self._magic
        if rests is None and loops.add_to_sum(values, factor, offset, total, overwrite=overwrite):
            return
        in_place = overwrite and rests is None
        products = total.view(np.float64) if in_place else scratch[0, : len(values)]
        products[...] = values  # to float64 before multiplying: a float32 product would be rounded twice
        products *= factor
        if rests is None:
            products += offset
            if not in_place:
                total += products.view(np.int64)
            return
        if overwrite:
            total.fill(0)
            rests.fill(0)
        rounded = np.add(products, offset, out=scratch[1, : len(values)])
        total += rounded.view(np.int64)
        rounded -= offset
        products -= rounded  # exact
        products += offset * REST
        rests += products.view(np.int64)

    # ---- under secure aggregation, each silo rounds its own update and the server only adds

    @staticmethod
    def words_in(layout: Layout, *, fine: bool) -> int:
        return sum(region.count * _width(region, fine) for region in layout.regions)

    def encode(self, index: int, values: NDArray[Any], weight: float, scale: float) -> Iterator[Integers]:
        """Yields what `fold` would add for at most `BLOCK` values of a region: for a trained value its number of steps,
        followed by that of its rounding error in a fine round; for any other its `weighted_digits`."""
        region = self.layout.regions[index]
        width = _width(region, self._fine)
        if not region.trained:
            (whole,) = integer_weights(np.array([weight]), self._weight_bound)
            for start in range(0, len(values), BLOCK // width):
                yield weighted_digits(values[start : start + BLOCK // width], whole).reshape(-1)
            return
        words = np.empty((len(values), width), np.int64)
        rests = words[:, 1] if self._fine else None
        self._add(values, weight / self._weight_bound * scale, words[:, 0], rests, self._both, overwrite=True)
        for column, offset in enumerate((self._magic, self._magic * REST)[:width]):
            words[:, column] -= _pattern(offset, 1)
        yield words.reshape(-1)

    def load(self, words: Integers, weights: Floats) -> int | None:
        """Takes the sum of the encoded updates with these weights from the start of ``words``, without a copy. Returns
        how many words that were; None if they are out of range."""
        start = 0
        whole = int(self._count_weights(weights).sum())
        for index, region in enumerate(self.layout.regions):
            width = _width(region, self._fine)
            part = words[start : start + region.count * width].reshape(-1, width)
            start += part.size
            if max(int(part.max()), -int(part.min())) > (MOST_STEPS if region.trained else whole << BITS):
                return None
            if not region.trained:
                self._values[index].load(part, positions_of(region.dtype), whole)
                continue
            self._sums[index] = part[:, 0]
            if self._fine:
                self._rests[index] = part[:, 1]
        self.members = len(weights)
        self._weight = _exact_sum(weights)
        self._loaded = True
        return start

    def mean(self, index: int, start: int, stop: int) -> Floats:
        """Returns the weighted mean of the components ``start:stop`` of a region, at most `BLOCK` of them.

        At least one update must have been added. The next call overwrites the returned array.
        """
        if index in self._values:
            return self._values[index].mean(self._value_weight, slice(start, stop))
        mean = self._read(self._sums[index][start:stop], self._magic, self._block)
        if self._fine:
            mean += self._read(self._rests[index][start:stop], self._magic * REST, self._rounded)
        factor = self._weight_bound / self.weight
        if factor != 1:
            mean *= factor
        return mean

    def _read(self, total: NDArray[np.int64], offset: float, out: Floats) -> Floats:
        out = out[: len(total)]
        patterns = _pattern(offset, -1 if self._loaded else self.members - 1)
        if not loops.read_sum(total, patterns, offset, out):
            np.subtract(total, patterns, out=out.view(np.int64))
            out -= offset
        return out

    def clear(self) -> None:
        """Overwrite the sums. After an abandoned round they may hold very few updates and must not stay in memory."""
        for total in (*self._sums.values(), *self._rests.values()):
            total[:] = 0
        self._forget()


def _width(region: Region, fine: bool) -> int:
    """Returns the number of words for one value."""
    return 1 + fine if region.trained else len(positions_of(region.dtype))


def _exact_sum(weights: Floats) -> Fraction:
    """Sum without rounding. Most weights are integers, which are faster than fractions."""
    numbers = weights.tolist()
    if all(map(float.is_integer, numbers)):
        return Fraction(sum(map(int, numbers)))
    return sum(map(Fraction, numbers), Fraction())


def _pattern(value: float, times: int) -> int:
    """Returns ``times`` × the bit pattern of ``value``, modulo 2^64, as an int64."""
    pattern = int(struct.unpack("<q", struct.pack("<d", value))[0]) * times
    return (pattern + 2**63) % 2**64 - 2**63
