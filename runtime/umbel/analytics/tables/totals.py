"""Recognizes a last row of totals by its numbers. A row with a label like `Total` is recognized in `body`."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.analytics.tables.errors import TableError

LEAST_TERMS = 10  # fewer numbers may add up to the last one by chance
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
            fault = f"row {self._row} has the sum of the rows above it in {', '.join(list(summed)[:5])}"
            raise TableError("TableAmbiguous", f"{fault}; remove this row of totals, or move it up if it is a record")
