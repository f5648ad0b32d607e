"""Turns the cells of one column into float64: NaN is missing, and a level is its index."""

from __future__ import annotations

import datetime
import math
import re
from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from umbel.tables.columns import DeclaredColumn, Label, tidy
from umbel.tables.dates import DAY_ZERO, certain_dates, date_readings, day_number, formatted_time, proven_order
from umbel.tables.errors import HIDDEN_ZERO, NO_RESULT, Reason, TableError, quoted
from umbel.tables.instants import Clock
from umbel.tables.notation import TRUTH, Notation, is_text, may_contain, plain, python_values, readings
from umbel.tables.settings import TableSettings
from umbel.tables.source import Cells
from umbel.tables.totals import TotalsRowCheck

Values = NDArray[np.float64]
MISSING = ("", "NA", "N/A", "#N/A", "#NV", "<NA>", "NaN", "NULL", "\\N", "?", ".")  # not `-` or `none`: often a finding
MISSING_KEYS = frozenset(text.casefold() for text in MISSING)
ERROR = re.compile(r"#[A-Z/0]{3,}[!?]")  # of a spreadsheet, like #DIV/0!
# Databases write "unknown" as 0001-01-01, and "not yet" as 2999-12-31 or 9999-12-31. Historical records, and dates that
# were shifted to hide identities, lie between.
REAL_YEARS = range(1000, 2500)
MOST_FAULTS = 5  # the bad values of one column that are reported
YES_NO = {**TRUTH, "yes": 1.0, "no": 0.0}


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
        self._listed_in = listed_in  # the field that has the column's levels, for messages
        self._column = column
        self._totals = totals
        self._notation_of = notation_of
        self._notation = Notation(None)
        self._missing_texts = {tidy(code).casefold() for code in column.missing if isinstance(code, str)}
        self._missing_numbers = [number for number in map(_number_of, column.missing) if number is not None]
        self._missing_dates = certain_dates(tidy(code) for code in column.missing if isinstance(code, str))
        self._blanks = pa.array([*MISSING, *(code for code in column.missing if isinstance(code, str))])
        self._exact: dict[str, int] = {}
        self._similar: dict[str | float, set[int]] = {}
        for index, level in enumerate(column.declared):
            self._exact[tidy(str(level))] = index
            self._similar.setdefault(tidy(str(level)).casefold(), set()).add(index)
            number = _number_of(level)
            if number is not None:
                self._similar.setdefault(number, set()).add(index)
        self._date_order: str | None = None
        self._date_format: str | None = None
        self.clock = Clock(column.source)
        self._words = YES_NO if any(isinstance(level, bool) for level in column.declared) else TRUTH

    def choose_date_notation(self, settings: TableSettings, column: Iterable[Cells], *, is_iso: bool) -> None:
        """Takes the format or the order of day and month from the site's settings, or else from the whole column."""
        self.clock = Clock(self._column.source, settings.time_zone)
        if is_iso:
            return
        self._date_format = settings.date_format
        if not self._date_format:
            self._date_order = settings.date_order or proven_order(column, self._missing_dates)

    def __call__(self, cells: Cells, rows: Sequence[int]) -> Values:
        is_float32 = not isinstance(cells, list) and pa.types.is_float32(cells.type)
        cells = cells if isinstance(cells, list) else widened(plain(cells))
        if not self._column.date:
            self._notation = self._notation_of(cells)
        elif not isinstance(cells, list) and pa.types.is_timestamp(cells.type):
            cells = self.clock.days_of(cells, self._missing_dates)
        if self._column.declared or self._column.date:
            return categorized(self._column, self._each_distinct(cells, rows))
        numbers = None if isinstance(cells, list) else self._cast(cells)
        numbers = self._each_distinct(cells, rows) if numbers is None else numbers
        if self._totals:
            self._totals.add(self._column.name, numbers, rows)
        absent = np.isnan(numbers)
        for code in self._missing_numbers:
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
        blank = pc.is_in(cells, self._blanks.cast(cells.type))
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
            except _BadCell as fault:
                place = f"row {rows[int(np.argmax(indices == index))]}, column {self._column.source}"
                faults.append(TableError(fault.reason, f"{place}: {quoted(cell)} {fault.text}", self._column.source))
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
        if text.casefold() in self._missing_texts or (text == HIDDEN_ZERO and 0 in self._missing_numbers):
            return math.nan
        self._check_calculated(text)
        if self._column.declared:
            level = self._level(text, {float(cell)} if is_number else self._candidates(text))
            if not is_number and level < len(self._column.declared):
                self._check_code(text, self._column.declared[int(level)])
            return level
        if text.casefold() in MISSING_KEYS:
            return math.nan
        if self._column.date:
            return self._day(re.sub(r"^(\d+)\.0$", r"\1", text), is_typed=isinstance(cell, datetime.date))
        number = float(cell) if is_number else self._notation.number(text)
        if number is None or math.isinf(number):
            raise self._not_a_number(text)
        return number

    def _day(self, text: str, *, is_typed: bool) -> float:
        if _number_of(text) in self._missing_numbers:
            return math.nan
        if self._date_format and not is_typed:
            stated = formatted_time(text, self._date_format)
            if stated is None:
                fault = f"does not match the `dateFormat` {self._date_format}"
                raise _BadCell("NotADate", f"{fault}; correct one of the two, or list it in `missing`")
            text = stated.isoformat()
        found = date_readings(str(DAY_ZERO) if text == "00:00:00" else text)  # as Excel's formats give that day
        if not found:
            remedy = "correct it, list it in `missing`, or set `dateFormat` if it has a day and a four-digit year"
            raise _BadCell("NotADate", f"is not a date like 2020-01-31 or 31.01.2020; {remedy}")
        if {*found.values()} <= self._missing_dates:  # a code need not have the column's order of day and month
            return math.nan
        if DAY_ZERO in found.values():
            fault = "is a spreadsheet's placeholder for an empty date"
            remedy = f"empty the cell, or list '{DAY_ZERO}' in `missing`"
            raise _BadCell("NotADate", f"{fault}; {remedy}")
        if len({*found.values()}) > 1 and not self._date_order:
            raise _BadCell(
                "AmbiguousDate", "can have the day or the month first; set `dateOrder` to DayFirst or MonthFirst"
            )
        date = found.get(self._date_order or next(iter(found)))
        if date is None:
            raise _BadCell(
                "AmbiguousDate",
                f"does not match the column's date order, {self._date_order}; use one date format throughout",
            )
        local_date = self.clock.day_of(date, text)
        if {date, local_date} & self._missing_dates:
            return math.nan
        if date.year not in REAL_YEARS:
            fault = f"cannot be a real date; correct it, or list the code '{date}' in `missing`"
            raise _BadCell("NotADate", fault)
        return day_number(local_date)

    def _check_calculated(self, text: str) -> None:
        """Refuses a spreadsheet's error or uncalculated formula, even in a column with `other: true`."""
        reason: Reason = "UnknownLevel" if self._column.declared else "NotANumber"
        if text == NO_RESULT:
            raise _BadCell(reason, "is a formula without a stored result; recalculate it in a spreadsheet, and save")
        if text == HIDDEN_ZERO:
            remedy = 'make it return "" for a missing value, list 0 in `missing`, or use a format that shows zeros'
            raise _BadCell(reason, f"is a formula that looks empty but stores 0; {remedy}")
        if ERROR.fullmatch(text) and text not in self._exact:
            raise _BadCell(reason, "is a formula error; correct it, empty the cell, or list it in `missing`")

    def _candidates(self, text: str) -> set[float]:
        number = self._words.get(text.casefold(), self._notation.number(text))
        if number is not None:
            return {number}
        found = readings(text)
        if len(found) == 2 and (mark := self._notation.unconfirmed):  # the cell must get the level that this mark gives
            rival = found["," if mark == "." else "."]
            is_level = self._column.other and rival in self._similar and text not in self._exact
            if is_level or rival in self._missing_numbers:
                raise self._not_a_number(text)
        return {*found.values()}

    def _level(self, text: str, numbers: set[float]) -> float:
        if text in self._exact and not numbers.intersection(self._missing_numbers):
            return self._exact[text]
        if numbers.intersection(self._missing_numbers):
            return math.nan
        forms: list[str | float] = [text.casefold(), *numbers]
        matches = {index for form in forms for index in self._similar.get(form, ())}
        if len(matches) == 1:
            return matches.pop()
        if matches:
            levels = " or ".join(quoted(self._column.declared[index]) for index in sorted(matches))
            raise _BadCell("TableAmbiguous", f"could be the level {levels}; spell it as in the job")
        if text.casefold() in MISSING_KEYS:
            return math.nan
        if self._column.other:
            return len(self._column.declared)
        levels = ", ".join(map(str, self._column.declared))
        raise _BadCell(
            "UnknownLevel",
            f"is not one of the {self._listed_in} {levels}; correct it, or list it in `{self._listed_in}`",
        )

    def _check_code(self, text: str, level: Label) -> None:
        """Refuses a cell that equals a quoted level only as a number, like 250.10 for the code 250.1.

        An added `.0` and dropped leading zeros are accepted, because spreadsheets cause them.
        """
        if not isinstance(level, str) or not readings(text):
            return
        code = tidy(level)
        if not readings(code):
            return
        spellings = {code, f"{code}.0", code if self._column.other else code.lstrip("0") or "0"}
        if text != code and text.replace(",", ".").casefold() not in {spelling.casefold() for spelling in spellings}:
            remedy = f"list it in `{self._listed_in}` too"
            if self._listed_in == "levels":
                remedy += ", or write the level without quotes if they are the same"
            raise _BadCell("TableAmbiguous", f"equals the level {quoted(level)} only as a number; {remedy}")

    def _not_a_number(self, text: str) -> _BadCell:
        found = readings(text)
        if len(found) == 2:
            return _BadCell("TableAmbiguous", f"is {found['.']:.15g} or {found[',']:.15g}; set `decimal` to '.' or ','")
        if found:
            mark = f"the decimal mark is {self._notation.mark!r}, {self._notation.proof}"
            return _BadCell("TableAmbiguous", f"does not fit: {mark}; use one number format throughout")
        if readings(text.strip("()-")):
            return _BadCell("NotANumber", "is not a number; put the minus sign before a negative number")
        return _BadCell("NotANumber", "is not a number; correct it, list it in `missing`, or declare `levels`")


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


class _BadCell(Exception):
    """A cell that cannot be converted. The caller, which knows the row, completes the message."""

    def __init__(self, reason: Reason, text: str) -> None:
        self.reason = reason
        self.text = text


def _number_of(label: Label) -> float | None:
    if not isinstance(label, str):
        return float(label)
    return None if "," in label else readings(tidy(label)).get(".", TRUTH.get(label.casefold()))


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
