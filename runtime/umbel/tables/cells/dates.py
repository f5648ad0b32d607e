"""Reads the cells of a column of dates."""

import math
import re
from collections.abc import Iterable

from umbel.tables.cells.faults import BadCell
from umbel.tables.cells.missing import MissingCodes, number_of
from umbel.tables.dates import DAY_ZERO, date_readings, day_number, formatted_time, proven_order
from umbel.tables.instants import Clock
from umbel.tables.settings import TableSettings
from umbel.tables.source import Cells

# Databases write "unknown" as 0001-01-01, and "not yet" as 2999-12-31 or 9999-12-31. Historical records, and dates that
# were shifted to hide identities, lie between.
REAL_YEARS = range(1000, 2500)


class DateReader:
    """The notation and the time zone of one column's dates."""

    def __init__(self, source: str, missing: MissingCodes) -> None:
        self.clock = Clock(source)
        self._source = source
        self._missing = missing
        self._date_order: str | None = None
        self._date_format: str | None = None

    def choose_notation(self, settings: TableSettings, column: Iterable[Cells], *, is_iso: bool) -> None:
        """Takes the format or the order of day and month from the site's settings, or else from the whole column."""
        self.clock = Clock(self._source, settings.time_zone)
        if is_iso:
            return
        self._date_format = settings.date_format
        if not self._date_format:
            self._date_order = settings.date_order or proven_order(column, self._missing.dates)

    def read(self, text: str, *, is_typed: bool) -> float:
        """Returns the number of the cell's day, or NaN. ``is_typed``: the file stores a date, and not a text."""
        text = re.sub(r"^(\d+)\.0$", r"\1", text)
        if number_of(text) in self._missing.numbers:
            return math.nan
        if self._date_format and not is_typed:
            stated = formatted_time(text, self._date_format)
            if stated is None:
                fault = f"does not match the `dateFormat` {self._date_format}"
                raise BadCell("NotADate", f"{fault}; correct one of the two, or list it in `missing`")
            text = stated.isoformat()
        found = date_readings(str(DAY_ZERO) if text == "00:00:00" else text)  # as Excel's formats give that day
        if not found:
            remedy = "correct it, list it in `missing`, or set `dateFormat` if it has a day and a four-digit year"
            raise BadCell("NotADate", f"is not a date like 2020-01-31 or 31.01.2020; {remedy}")
        if {*found.values()} <= self._missing.dates:  # a code need not have the column's order of day and month
            return math.nan
        if DAY_ZERO in found.values():
            fault = "is a spreadsheet's placeholder for an empty date"
            remedy = f"empty the cell, or list '{DAY_ZERO}' in `missing`"
            raise BadCell("NotADate", f"{fault}; {remedy}")
        if len({*found.values()}) > 1 and not self._date_order:
            raise BadCell(
                "AmbiguousDate", "can have the day or the month first; set `dateOrder` to DayFirst or MonthFirst"
            )
        date = found.get(self._date_order or next(iter(found)))
        if date is None:
            raise BadCell(
                "AmbiguousDate",
                f"does not match the column's date order, {self._date_order}; use one date format throughout",
            )
        local_date = self.clock.day_of(date, text)
        if {date, local_date} & self._missing.dates:
            return math.nan
        if date.year not in REAL_YEARS:
            fault = f"cannot be a real date; correct it, or list the code '{date}' in `missing`"
            raise BadCell("NotADate", fault)
        return day_number(local_date)
