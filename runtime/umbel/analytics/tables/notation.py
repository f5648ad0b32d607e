"""Numbers as text. `1.500` is 1.5 or 1500: a table has one decimal mark, which its other numbers must prove."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import pyarrow as pa
import pyarrow.compute as pc

from umbel.analytics.tables.columns import tidy
from umbel.analytics.tables.source import Block, Cells

MARKS = ".,\N{FULLWIDTH FULL STOP}\N{FULLWIDTH COMMA}"
TRUTH = {"true": 1.0, "false": 0.0, "wahr": 1.0, "falsch": 0.0}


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
    """The way in which a table writes its numbers.

    ``mark`` is the decimal mark, or None if nothing proves one, and ``proof`` says how it is known. With ``points``, a
    point is the decimal mark even without proof, as in a comma-separated file. ``doubtful`` says that there is no proof
    and that a number like `1.500` was seen.
    """

    mark: str | None
    proof: str = ""
    points: bool = False
    doubtful: bool = False

    @classmethod
    def found_in(cls, blocks: Iterable[Block], names: Sequence[str], *, points: bool) -> Notation:
        """Reads up to the first number that only one mark explains."""
        doubtful = False
        for block in blocks:
            if not any(isinstance(cells, list) or is_text(plain(cells)) for cells in map(block.cells.get, names)):
                break
            for name in names:
                for text in _with_marks(block.cells[name]):
                    if len(marks := readings(tidy(text))) == 1:
                        return cls(next(iter(marks)), f"as in {text.strip()!r} in the column {name!r}")
                    doubtful |= len({*marks.values()}) == 2
        return cls(None, points=points, doubtful=doubtful)

    @property
    def facts(self) -> dict[str, str]:
        return {"decimal mark": f"{self.mark!r}, {self.proof}"} if self.mark else {}

    def number(self, text: str) -> float | None:
        """Returns what a tidy cell certainly is, or None."""
        found = readings(text)
        if self.mark or (self.points and "," not in text):
            return found.get(self.mark or ".", TRUTH.get(text.casefold()))
        return found["."] if len(found) == 2 and found["."] == found[","] else TRUTH.get(text.casefold())


def has_decimal_comma(blocks: Iterable[Block]) -> bool:
    """Whether any cell is a number that only a decimal comma explains."""
    texts = (text for block in blocks for cells in block.cells.values() for text in _with_marks(cells))
    return any(readings(tidy(text)).keys() == {","} for text in texts)


def is_text(cells: pa.Array) -> bool:
    return bool(pa.types.is_string(cells.type) or pa.types.is_large_string(cells.type))


def plain(cells: pa.Array) -> pa.Array:
    """Returns the values of a categorical column, and any text as the one type that all functions take."""
    cells = cells.dictionary_decode() if pa.types.is_dictionary(cells.type) else cells
    return cells.cast(pa.string()) if pa.types.is_string_view(cells.type) or pa.types.is_binary(cells.type) else cells


def may_contain(cells: pa.Array, character: bytes) -> bool:
    data = cells.buffers()[2]
    return data is not None and character in data.to_pybytes()


def _with_marks(cells: Cells) -> list[str]:
    if isinstance(cells, list):
        return [cell for cell in cells if isinstance(cell, str) and not {*MARKS}.isdisjoint(cell)]
    cells = plain(cells)
    if not is_text(cells) or not any(may_contain(cells, mark.encode()) for mark in MARKS):
        return []
    return list(pc.unique(cells.filter(pc.match_substring_regex(cells, f"[{MARKS}]"))).to_pylist())
