"""Writes numbers to a given digit. ``place`` is that digit's power of ten: -1 for tenths."""

import math


def write_number(value: float, place: int) -> str:
    value = round(value, -place) + 0.0
    if value and not -8 <= place <= 9:
        return f"{value:.{max(0, place_of(abs(value)) - place)}e}"
    separator = "," if abs(value) >= 1e4 else ""
    return f"{value:{separator}.{max(0, -place)}f}"


def place_of(size: float) -> int:
    """Returns the place of the first digit."""
    return math.floor(math.log10(size) + 1e-9)


def last_place(precision: float) -> int:
    """Returns the place that shows this precision. All whole digits are written, until an exponent replaces them."""
    place = place_of(precision)
    return min(place, 0) if place <= 9 else place


def max_distance(value: float, place: int, low: float, high: float) -> float:
    """Returns how far ``value``, as it is written, can be from an exact one that lies from ``low`` to ``high``."""
    written = round(value, -place)
    return max(written - low, high - written)


def trim_zeros(text: str) -> str:
    return text.rstrip("0").rstrip(".") if "." in text and "e" not in text else text


def lower_bound(value: float, place: int) -> str:
    return write_number(math.floor(value / 10.0**place + 1e-6) * 10.0**place, place)


def upper_bound(value: float, place: int) -> str:
    return write_number(math.ceil(value / 10.0**place - 1e-6) * 10.0**place, place)


def write_rounded_p(p: float) -> str:
    """Writes one digit, or more to show on which side of 0.05 it lies."""
    if p < 0.001:
        return "<0.001"
    if p > 0.9:
        return ">0.9"
    digits = 1
    while float(f"{p:.{digits}g}") == 0.05 != p:
        digits += 1
    return f"{p:.{digits}g}"
