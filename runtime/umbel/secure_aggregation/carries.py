"""Numbers that take several words, and the carries between those words.

A buffer's value, a metric or a float in an answer does not fit one 64-bit word, so it is cut into limbs. If each limb
were masked and summed by itself, the server would get one sum for each limb: the sum of the silos' whole parts, say,
beside the sum of their fractions. That says more than the total does, and often enough to solve for each silo's value.

So the limbs of a number are masked and summed as one long integer. Every limb but the highest is kept below 2^bits, and
what exceeds that is carried into the next. The highest limb is a full word, modulo 2^64. A masked number is then
uniformly random, and the unmasked sum has only one form, whichever terms it came from.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.fixed_point import Words

AT_ONCE = 16 * 1024  # numbers, so that temporary arrays stay small
ALL_BITS = np.uint64(2**64 - 1)


class LimbOrder(Enum):
    """The order in which the limbs of consecutive numbers lie in a vector."""

    LOWEST_FIRST = auto()  # number by number
    HIGHEST_FIRST = auto()  # number by number
    BY_LIMB = auto()  # the lowest limbs of all numbers, then their second limbs, and so on


@dataclass(frozen=True, slots=True)
class LongNumbers:
    """A run of ``count`` numbers in a vector, from the word ``start`` on. Each has ``limbs`` limbs of ``bits`` bits."""

    start: int
    count: int
    limbs: int
    bits: int
    order: LimbOrder

    @property
    def stop(self) -> int:
        return self.start + self.count * self.limbs

    def limbs_in(self, block: Words, offset: int) -> NDArray[np.int64]:
        """Returns a view with one row for each limb, the lowest first. ``block``: the vector's words from ``offset``
        on. It must not begin or end within a number."""
        part = block[max(self.start - offset, 0) : self.stop - offset].view(np.int64)
        if self.order is LimbOrder.BY_LIMB:
            return part.reshape(self.limbs, self.count)
        rows = part.reshape(-1, self.limbs).T
        return rows if self.order is LimbOrder.LOWEST_FIRST else rows[::-1]

    def narrow(self, widths: Words, offset: int) -> None:
        """Sets the bits that these numbers use of each word. ``widths``: for any words from ``offset`` on."""
        first = max(self.start, offset)
        part = widths[first - offset : self.stop - offset]
        skipped = first - self.start
        part[:] = 2**self.bits - 1
        if self.order is LimbOrder.BY_LIMB:
            part[max(self.count * (self.limbs - 1) - skipped, 0) :] = ALL_BITS
        else:
            highest = self.limbs - 1 if self.order is LimbOrder.LOWEST_FIRST else 0
            part[(highest - skipped) % self.limbs :: self.limbs] = ALL_BITS


def _within(runs: Iterable[LongNumbers], offset: int, length: int) -> Iterator[LongNumbers]:
    return (run for run in runs if max(run.start, offset) < min(run.stop, offset + length))


def widths_of(runs: Sequence[LongNumbers], offset: int, length: int) -> Words | None:
    """Returns the bits that a mask may use in each of these words; None if it may use all."""
    found = list(_within(runs, offset, length))
    if not found:
        return None
    widths = np.full(length, ALL_BITS)
    for run in found:
        run.narrow(widths, offset)
    return widths


def carry(block: Words, runs: Sequence[LongNumbers], offset: int = 0) -> None:
    """Gives each long number its one form, in place. Its limbs may be any signed words below 2^62 in magnitude."""
    for run in _within(runs, offset, len(block)):
        rows = run.limbs_in(block, offset)
        for first in range(0, rows.shape[1], AT_ONCE):
            limbs = rows[:, first : first + AT_ONCE]
            for place in range(run.limbs - 1):
                limbs[place + 1] += limbs[place] >> run.bits
                limbs[place] &= 2**run.bits - 1


def checksum(block: Words, runs: Sequence[LongNumbers], offset: int = 0) -> int:
    """Returns the sum of the block's numbers modulo 2^64. Carrying does not change it."""
    total = int(block.sum())
    for run in _within(runs, offset, len(block)):
        for place, limb_sum in enumerate(run.limbs_in(block, offset).sum(axis=1).tolist()):
            total += (limb_sum << run.bits * place) - limb_sum
    return total % 2**64
