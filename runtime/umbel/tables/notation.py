"""Numbers as text. `1.500` is 1.5 or 1500: other numbers must prove the decimal mark."""

import math
import re
from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from umbel.tables.source import Cells

MARKS = ".,\N{FULLWIDTH FULL STOP}\N{FULLWIDTH COMMA}"
TRUTH = {"true": 1.0, "false": 0.0, "wahr": 1.0, "falsch": 0.0}
INFINITE_DAY = 2**31 - 1  # as DuckDB stores the date `infinity`
INFINITE_TICKS = 2**63 - 1  # and that timestamp


def _pattern(mark: str, group: str) -> re.Pattern[str]:
    grouped = rf"[1-9]\d{{0,2}}(?:[{group} '’]\d{{3}})+|[1-9]\d?(?:[{group}]\d\d)+[{group}]\d{{3}}"
    return re.compile(rf"[+-]?(?:(?:\d+|{grouped})(?:[{mark}]\d*)?|[{mark}]\d+)(?:[eE][+-]?\d+)?", re.ASCII)


PATTERNS = {".": _pattern(".", ","), ",": _pattern(",", ".")}


def readings(text: str) -> dict[str, float]:
    """Returns the number that a tidy cell is with each decimal mark, for the marks with which it is one."""
    text = text.replace("−", "-")
    found = {
        mark: float(re.sub(rf"[^\deE+\-{mark}]", "", text).replace(",", "."))
        for mark, pattern in PATTERNS.items()
        if pattern.fullmatch(text)
    }
    return {mark: number for mark, number in found.items() if math.isfinite(number)}


@dataclass(frozen=True)
class Notation:
    """A column's number format.

    Attributes:
        mark: The decimal mark, or None if nothing proves one.
        proof: How the mark is known.
        points: Whether a point is the decimal mark even without proof, as in a comma-separated file.
        unconfirmed: A mark with which a job that declares other columns may read this column.
    """

    mark: str | None
    proof: str = ""
    points: bool = False
    unconfirmed: str | None = None

    def number(self, text: str) -> float | None:
        """Returns what a tidy cell certainly is, or None."""
        found = readings(text)
        if self.mark or (self.points and "," not in text):
            return found.get(self.mark or ".", TRUTH.get(text.casefold()))
        return found["."] if len(found) == 2 and found["."] == found[","] else TRUTH.get(text.casefold())


def is_text(cells: pa.Array) -> bool:
    return bool(pa.types.is_string(cells.type) or pa.types.is_large_string(cells.type))


def plain(cells: pa.Array) -> pa.Array:
    """Returns the values of a categorical column, and any text as the one type that all functions take."""
    cells = cells.dictionary_decode() if pa.types.is_dictionary(cells.type) else cells
    return cells.cast(pa.string()) if pa.types.is_string_view(cells.type) or pa.types.is_binary(cells.type) else cells


def python_values(cells: pa.Array) -> list[Any]:
    """Is `to_pylist`, but a date or a timestamp beyond Python's years 1 to 9999 becomes text."""
    try:
        return list(cells.to_pylist())
    except OverflowError, ValueError:
        if not (pa.types.is_timestamp(cells.type) or pa.types.is_date32(cells.type)):
            raise
        return [_python_time(cell) for cell in cells]


def _python_time(cell: pa.Scalar) -> Any:
    try:
        return cell.as_py()
    except OverflowError, ValueError:
        if abs(cell.value) in (INFINITE_DAY, INFINITE_TICKS):
            return "infinity" if cell.value > 0 else "-infinity"
        if pa.types.is_date32(cell.type):
            return str(np.datetime64(cell.value, "D"))
        text = str(np.datetime64(cell.value, cell.type.unit))
        return f"{text}Z" if cell.type.tz else text


def may_contain(cells: pa.Array, character: bytes) -> bool:
    data = cells.buffers()[2]
    return data is not None and character in data.to_pybytes()


def with_marks(cells: Cells, unless: str | None = None) -> list[str]:
    """Returns the texts with a point or a comma. Numbers with the decimal mark ``unless`` may be left out."""
    if isinstance(cells, list):
        return [cell for cell in cells if isinstance(cell, str) and not {*MARKS}.isdisjoint(cell)]
    cells = plain(cells)
    if not is_text(cells) or not any(may_contain(cells, mark.encode()) for mark in MARKS):
        return []
    if unless:
        cells = cells.filter(pc.invert(pc.match_substring_regex(cells, f"^{PATTERNS[unless].pattern}$")))
    return list(pc.unique(cells.filter(pc.match_substring_regex(cells, f"[{MARKS}]"))).to_pylist())
