"""The grid on which the edges of bins lie: the decimal numbers with at most ``digits`` significant digits."""

import math
from decimal import Context, Decimal

ABOVE_ZERO = 1e-300  # the grid has no first point above 0


def snapped(value: float, digits: int) -> float:
    """Returns the nearest point of the grid."""
    return float(f"{value:.{digits - 1}e}")


def next_grid_point(edge: float, digits: int) -> float:
    """Returns the next point of the grid."""
    return float(Context(prec=digits).next_plus(Decimal(repr(float(edge))))) if edge else ABOVE_ZERO


def round_step(minimum: float) -> float:
    """Returns the first of 1, 2 and 5 times a power of ten that is at least ``minimum``."""
    exponent = math.floor(math.log10(minimum))
    steps = (float(f"{factor}e{exponent}") for factor in (1, 2, 5, 10, 20))
    return next(step for step in steps if step >= minimum)


def spread_edges(low: float, high: float, bins: int, digits: int) -> list[float]:
    """Returns round edges at equal distances within [low, high], at most ``bins + 1``."""
    if not high - low > 1e6 * ABOVE_ZERO:
        return [snapped(low, digits)]
    step = round_step((high - low) / bins)
    multiples = range(math.ceil(low / step), math.floor(high / step) + 1)
    return sorted({snapped(step * multiple, digits) for multiple in multiples}) or [snapped(low, digits)]
