"""Any float64, times a count, as words whose sums are exact: 42 limbs of 52 bits with the unit 2^-1074."""

from __future__ import annotations

from collections.abc import Sequence
from fractions import Fraction

from umbel.secure_aggregation.carries import LimbOrder, LongNumbers

LIMBS = 42
BITS = 52
UNIT = 1074


def limbs_of(number: Fraction) -> list[int]:
    """The least significant limb comes first. Only the last one has a sign."""
    whole = (number.numerator << UNIT) // number.denominator
    return [*((whole >> BITS * place) % 2**BITS for place in range(LIMBS - 1)), whole >> BITS * (LIMBS - 1)]


def run_of(start: int, count: int) -> LongNumbers:
    """Describes ``count`` exact numbers from the word ``start`` on."""
    return LongNumbers(start, count, LIMBS, BITS, LimbOrder.LOWEST_FIRST)


def number_of(limbs: Sequence[int]) -> Fraction:
    return Fraction(sum(limb << BITS * place for place, limb in enumerate(limbs)), 2**UNIT)
