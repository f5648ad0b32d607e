"""Recognizes a row of totals or means by its numbers. A row that starts with `Total` is recognized in `body`."""

import bisect
import math
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.tables.columns import tidy
from umbel.tables.errors import not_a_record
from umbel.tables.notation import readings
from umbel.tables.source import Block

LEAST_TERMS = 10  # fewer numbers may add up to the last one by chance
COMPARED_COLUMNS = 5  # of a labeled row; each costs a pass over the file
ROUNDING = 1e-3  # a spreadsheet exports numbers as it shows them


@dataclass
class _RunningSum:
    """The running sum of one column. All fields except ``last`` cover the rows above the last one."""

    last: float = math.nan
    total: float = 0.0
    largest: float = 0.0
    terms: int = 0

    def add(self, numbers: NDArray[Any]) -> None:
        above = np.concatenate([[self.last], numbers[:-1]])
        above[np.isnan(above)] = 0
        with np.errstate(over="ignore", invalid="ignore"):
            self.total += float(above.sum())
        self.largest = max(self.largest, above.max(), -above.min())
        self.terms += int(np.count_nonzero(above))
        self.last = float(numbers[-1])

    @property
    def ends_with_sum(self) -> bool:
        return abs(self.last) > self.largest and math.isclose(self.last, self.total, rel_tol=ROUNDING)


class TotalsRowCheck:
    """The check that a table does not end with a row of totals.

    It takes the blocks of each numeric column in order, with any codes for missing values still in them.
    """

    def __init__(self) -> None:
        self._columns: dict[str, _RunningSum] = {}
        self._row = 0

    def add(self, name: str, numbers: NDArray[Any], rows: Sequence[int]) -> None:
        if len(rows):
            self._columns.setdefault(name, _RunningSum()).add(numbers)
            self._row = rows[-1]

    def check(self) -> None:
        summed = {name: column.terms for name, column in self._columns.items() if column.ends_with_sum}
        if sum(summed.values()) >= LEAST_TERMS:
            raise not_a_record(self._row, f"has the sum of the rows above it in {', '.join(list(summed)[:5])}")


def check_labeled_row(number: int, row: Sequence[Any], column: Callable[[int], Iterable[Block]]) -> None:
    """Refuses a row with a word like `Mean` if its numbers are the sums, means or counts of the columns above it.

    The word alone proves nothing, since a resection can be `total`. ``column`` reads the column with an index again.
    """
    is_summary = False
    for place in [place for place, cell in enumerate(row) if _by_mark(cell)][:COMPARED_COLUMNS]:
        own = _by_mark(row[place])
        above = _sums_above(number, column(place))
        found = [(own[mark], *above[mark]) for mark in own.keys() & above.keys()]
        if not found or any(it - count in (0, 1) or it == constant for it, _, count, constant in found):
            continue  # a record can also have a running number, or the value that all others have
        is_summary = any(_shows(it, total) or _shows(it, total / count) for it, total, count, _ in found)
        if not is_summary:
            return
    if is_summary:
        raise not_a_record(number, "has the sums or means of the rows above it, and is labeled so")


def _sums_above(number: int, blocks: Iterable[Block]) -> dict[str, tuple[float, int, float | None]]:
    """Returns, for each decimal mark, a column's sum and count above a row, and its value if it is constant."""
    sums: dict[str, tuple[float, int, float | None]] = {}
    for block in blocks:
        (cells,) = block.cells.values()
        above = cells[: bisect.bisect_left(block.rows, number)]
        for cell, times in Counter(above if isinstance(above, list) else above.to_pylist()).items():
            for mark, value in _by_mark(cell).items():
                total, count, constant = sums.get(mark, (0.0, 0, value))
                sums[mark] = total + times * value, count + times, value if value == constant else None
    return sums


def _by_mark(cell: Any) -> dict[str, float]:
    return dict.fromkeys(".,", float(cell)) if isinstance(cell, int | float) else readings(tidy(str(cell)))


def _shows(shown: float, exact: float) -> bool:
    """Returns whether ``shown`` is ``exact`` after rounding. A record's 0 or 1 must not pass for a rounded mean."""
    decimals = len(f"{shown:.6f}".rstrip("0").partition(".")[2])
    return abs(shown - exact) <= (0.51 * 10.0**-decimals if decimals else min(0.5, abs(exact) / 50))
