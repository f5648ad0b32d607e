"""Turns the cells of one column into float64: NaN is missing, and a level is its index."""

import datetime
import math
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from umbel.tables.cells.dates import DateReader
from umbel.tables.cells.faults import BadCell, check_calculated, explain_bad_number
from umbel.tables.cells.levels import LevelReader
from umbel.tables.cells.missing import MISSING_KEYS, MissingCodes
from umbel.tables.columns import DeclaredColumn, tidy
from umbel.tables.errors import HIDDEN_ZERO, TableError, quoted
from umbel.tables.notation import Notation, is_text, may_contain, plain, python_values
from umbel.tables.source import Cells
from umbel.tables.totals import TotalsRowCheck

Values = NDArray[np.float64]
MOST_FAULTS = 5  # the bad values of one column that are reported


class Converter:
    """The conversion of one column's cells to float64.

    An array of plain numbers is cast as a whole. Otherwise each distinct cell is converted once.
    """

    def __init__(
        self,
        column: DeclaredColumn,
        notation_of: Callable[[Cells], Notation],
        totals: TotalsRowCheck | None = None,
        listed_in: str = "levels",
    ) -> None:
        self._column = column
        self._totals = totals
        self._notation_of = notation_of
        self._notation = Notation(None)
        self._missing = MissingCodes(column.missing)
        self._levels = LevelReader(column, self._missing, listed_in)
        self.dates = DateReader(column.source, self._missing)

    def __call__(self, cells: Cells, rows: Sequence[int]) -> Values:
        is_float32 = not isinstance(cells, list) and pa.types.is_float32(cells.type)
        cells = cells if isinstance(cells, list) else widened(plain(cells))
        if not self._column.date:
            self._notation = self._notation_of(cells)
        elif not isinstance(cells, list) and pa.types.is_timestamp(cells.type):
            cells = self.dates.clock.days_of(cells, self._missing.dates)
        if self._column.declared or self._column.date:
            return categorized(self._column, self._each_distinct(cells, rows))
        numbers = None if isinstance(cells, list) else self._cast(cells)
        numbers = self._each_distinct(cells, rows) if numbers is None else numbers
        if self._totals:
            self._totals.add(self._column.name, numbers, rows)
        absent = np.isnan(numbers)
        for code in self._missing.numbers:
            absent |= numbers == code
            if is_float32:  # which stores the code 99999999 as 100000000
                absent |= numbers == pa.scalar(code, pa.float32()).as_py()
        return categorized(self._column, np.where(absent, np.nan, numbers))

    def _cast(self, cells: pa.Array) -> NDArray[Any] | None:
        if is_text(cells):
            cells = self._with_points(cells)
        elif not (pa.types.is_integer(cells.type) or pa.types.is_floating(cells.type)):
            return None
        try:
            cast = cells if cells is None or pa.types.is_floating(cells.type) else cells.cast(pa.float64(), safe=False)
        except pa.ArrowInvalid:
            return None
        numbers = None if cast is None else cast.to_numpy(zero_copy_only=False)
        return None if numbers is None or np.isinf(numbers).any() else numbers

    def _with_points(self, cells: pa.Array) -> pa.Array | None:
        cells = pc.ascii_trim_whitespace(cells) if may_contain(cells, b" ") else cells
        blank = pc.is_in(cells, self._missing.blanks.cast(cells.type))
        if pc.any(blank).as_py():
            cells = pc.if_else(blank, pa.scalar(None, cells.type), cells)
        if self._notation.mark == "." or self._notation.points:
            return cells
        if may_contain(cells, b"."):
            return None
        return pc.replace_substring(cells, ",", ".") if self._notation.mark == "," else cells

    def _each_distinct(self, cells: Cells, rows: Sequence[int]) -> Values:
        distinct, indices = distinct_cells(cells)
        found = np.empty(len(distinct))
        faults = list[TableError]()
        for index, cell in enumerate(distinct):
            try:
                found[index] = self._value(cell)
            except BadCell as fault:
                place = f"row {rows[int(np.argmax(indices == index))]}, column {self._column.source}"
                text = f"{place}: {quoted(cell)} {fault.text}"
                faults.append(TableError(fault.reason, text, columns=[self._column.source]))
                if len(faults) == MOST_FAULTS:
                    break
        if faults:
            faults[0].further = [fault.text for fault in faults[1:]]
            raise faults[0]
        return found.take(indices)

    def _value(self, cell: Any) -> float:
        if cell is None or cell != cell:
            return math.nan
        is_number = isinstance(cell, int | float | Decimal)
        text = tidy(str(cell))
        if text.casefold() in self._missing.texts or (text == HIDDEN_ZERO and 0 in self._missing.numbers):
            return math.nan
        check_calculated(text, self._levels.indices)
        if self._column.declared:
            levels = self._levels
            return levels.read_number(text, float(cell)) if is_number else levels.read_text(text, self._notation)
        if text.casefold() in MISSING_KEYS:
            return math.nan
        if self._column.date:
            return self.dates.read(text, is_typed=isinstance(cell, datetime.date))
        number = float(cell) if is_number else self._notation.number(text)
        if number is None or math.isinf(number):
            raise explain_bad_number(text, self._notation)
        return number


def widened(cells: pa.Array) -> pa.Array:
    """Returns narrow floats as the shortest decimals that they stand for: 0.7, and not 0.699999988.

    So they compare with the job's numbers as they would in a CSV file. Whole numbers are exact, and are kept.
    """
    if pa.types.is_float16(cells.type):
        texts = pa.array(cells.to_numpy(zero_copy_only=False).astype(str))
    elif pa.types.is_float32(cells.type):
        texts = cells.cast(pa.string())
    else:
        return cells
    stored = cells.cast(pa.float64())
    return pc.if_else(pc.equal(pc.floor(stored), stored), stored, texts.cast(pa.float64()))


def categorized(column: DeclaredColumn, values: NDArray[Any]) -> Values:
    """Applies a column's `above`, `cuts` and `labels`."""
    found = values
    if column.above is not None:
        found = values > column.above
    elif column.cuts:
        found = np.sum([values >= cut for cut in column.cuts], axis=0)
    if column.labels:
        levels = column.levels
        if levels:
            merged = np.array([levels.index(name) for name in column.group_names])
            found = merged[np.nan_to_num(found).astype(np.intp)]
    return np.where(np.isnan(values), np.nan, found.astype(np.float64, copy=False))


def distinct_cells(cells: Cells) -> tuple[list[Any], NDArray[Any]]:
    """Returns the distinct cells in the order of their first rows, and for each row the index of its own."""
    if isinstance(cells, list):
        seen: dict[Any, int] = {}
        indices = np.array([seen.setdefault(cell, len(seen)) for cell in cells], np.intp)
        return list(seen), indices
    if pa.types.is_nested(cells.type) or pa.types.is_null(cells.type):
        return cells.to_pylist(), np.arange(len(cells))
    encoded = cells.dictionary_encode(null_encoding="encode")
    return python_values(encoded.dictionary), encoded.indices.to_numpy()
