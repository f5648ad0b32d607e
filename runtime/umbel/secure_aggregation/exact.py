"""Exact numbers: a fixed-point format that holds any float64 times a count, so that their sums need no rounding.

A number is an integer multiple of 2^-1074, the smallest positive float64. That integer is cut into 42 limbs of 52 bits.
"""

from collections.abc import Sequence
from fractions import Fraction

from umbel.secure_aggregation.carries import LimbOrder, LongNumbers

LIMBS = 42
LIMB_BITS = 52
FRACTION_BITS = 1074


def to_limbs(number: Fraction) -> list[int]:
    """The least significant limb comes first. Only the last one has a sign."""
    integer = (number.numerator << FRACTION_BITS) // number.denominator
    lower_limbs = [(integer >> (LIMB_BITS * index)) % 2**LIMB_BITS for index in range(LIMBS - 1)]
    return [*lower_limbs, integer >> (LIMB_BITS * (LIMBS - 1))]


def from_limbs(limbs: Sequence[int]) -> Fraction:
    return Fraction(sum(limb << (LIMB_BITS * index) for index, limb in enumerate(limbs)), 2**FRACTION_BITS)


def describe_run(start: int, count: int) -> LongNumbers:
    """Describes ``count`` exact numbers from the word ``start`` on."""
    return LongNumbers(start, count, LIMBS, LIMB_BITS, LimbOrder.LOWEST_FIRST)
