"""Numbers that take several words, and the carries between those words.

A buffer's value, a metric or a float in an answer does not fit one 64-bit word, so it is cut into limbs. If each limb
were masked and summed by itself, the server would get one sum for each limb: the sum of the silos' whole parts, say,
beside the sum of their fractions. That says more than the total does, and often enough to solve for each silo's value.

So the limbs of a number are masked and summed as one long integer. Every limb but the highest is kept below 2^bits, and
what exceeds that is carried into the next. The highest limb is a full word, modulo 2^64. A masked number is then
uniformly random, and the unmasked sum has only one form, whichever terms it came from.

With decimal digits as limbs: 19 + 19 gives the limb sums (2, 18), which show that both values end in 9, while 15 + 23
gives (3, 8). After carrying, both sums are (3, 8).
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.fixed_point import Words

CHUNK_NUMBERS = 16 * 1024  # numbers that are carried at a time, so that temporary arrays stay small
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
        """Returns a view with one row for each limb, the lowest first.

        Args:
            block: The vector's words from ``offset`` on. The block must not begin or end within a number.
        """
        part = block[max(self.start - offset, 0) : self.stop - offset].view(np.int64)
        if self.order is LimbOrder.BY_LIMB:
            return part.reshape(self.limbs, self.count)
        rows = part.reshape(-1, self.limbs).T
        return rows if self.order is LimbOrder.LOWEST_FIRST else rows[::-1]

    def restrict_bits(self, usable_bits: Words, offset: int) -> None:
        """Restricts every limb but the highest to its ``bits`` low bits.

        Args:
            usable_bits: A bit mask for each word of the vector from ``offset`` on. This array may begin or end within a
                number.
        """
        first = max(self.start, offset)
        part = usable_bits[first - offset : self.stop - offset]
        skipped = first - self.start  # the words of this run that lie before ``offset``
        # Restrict all limbs, and then give the highest ones their full word back.
        part[:] = 2**self.bits - 1
        if self.order is LimbOrder.BY_LIMB:
            part[max(self.count * (self.limbs - 1) - skipped, 0) :] = ALL_BITS
        else:
            highest = self.limbs - 1 if self.order is LimbOrder.LOWEST_FIRST else 0
            part[(highest - skipped) % self.limbs :: self.limbs] = ALL_BITS


def _find_overlapping(runs: Iterable[LongNumbers], offset: int, length: int) -> Iterator[LongNumbers]:
    return (run for run in runs if max(run.start, offset) < min(run.stop, offset + length))


def find_usable_bits(runs: Sequence[LongNumbers], offset: int, length: int) -> Words | None:
    """Returns the bits that a mask may use in each of ``length`` words from ``offset`` on; None if it may use all."""
    overlapping = list(_find_overlapping(runs, offset, length))
    if not overlapping:
        return None
    usable_bits = np.full(length, ALL_BITS)
    for run in overlapping:
        run.restrict_bits(usable_bits, offset)
    return usable_bits


def carry(block: Words, runs: Sequence[LongNumbers], offset: int = 0) -> None:
    """Propagates the carries in place, so that every limb but the highest is in [0, 2^bits).

    Beforehand, the limbs may be any signed words below 2^62 in magnitude.

    Args:
        offset: The position of the block in the vector.
    """
    for run in _find_overlapping(runs, offset, len(block)):
        rows = run.limbs_in(block, offset)
        for first in range(0, rows.shape[1], CHUNK_NUMBERS):
            limbs = rows[:, first : first + CHUNK_NUMBERS]
            for index in range(run.limbs - 1):
                # The shift keeps the sign, so a negative limb borrows from the next one.
                limbs[index + 1] += limbs[index] >> run.bits
                limbs[index] &= 2**run.bits - 1


def checksum(block: Words, runs: Sequence[LongNumbers], offset: int = 0) -> int:
    """Returns the sum of the block's numbers modulo 2^64. Carrying does not change it."""
    total = int(block.sum())
    # So far each limb counts once. It has to count 2^(bits × index) times.
    for run in _find_overlapping(runs, offset, len(block)):
        for index, limb_sum in enumerate(run.limbs_in(block, offset).sum(axis=1).tolist()):
            total += (limb_sum << (run.bits * index)) - limb_sum
    return total % 2**64
