"""Reads dates. A date becomes its number of days since January 1, 1970, and a time of day is dropped.

`2020-03-04` is never in doubt, but `03/04/2020` is March 4 in one country and April 3 in another. The order of day and
month is never guessed: it comes from the site's setting `dateOrder`, or from a date in the same column that only one
order explains, like `25/04/2020`.
"""

from __future__ import annotations

import contextlib
import datetime
import re
from collections.abc import Container, Iterable
from typing import Any

from umbel.tables.columns import tidy
from umbel.tables.notation import plain
from umbel.tables.source import Cells

EPOCH = datetime.date(1970, 1, 1)
DAY_ZERO = datetime.date(1899, 12, 30)  # of spreadsheets, where a reference to an empty cell gives 0
FIRST_DAY, LAST_DAY = (datetime.date.min - EPOCH).days, (datetime.date.max - EPOCH).days
DAY_FIRST, MONTH_FIRST = "DayFirst", "MonthFirst"
_TIME = r"(?:[T ]\d\d?:\d\d(?::\d\d(?:\.\d+)?)?(?: ?[AP]M|Z|[-+]\d\d(?::?\d\d)?)?)?"
_YEAR_FIRST = re.compile(rf"(\d{{4}})([-/.])(\d\d?)\2(\d\d?){_TIME}", re.ASCII)
_YEAR_LAST = re.compile(rf"(\d\d?)([-/.])(\d\d?)\2(\d{{4}}){_TIME}", re.ASCII)
_MONTH_NAME = re.compile(rf"(\d\d?)([- ]?)([A-Za-z]{{3}})\2(\d{{4}}){_TIME}", re.ASCII)  # as SAS and Stata export it
_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")


def day_number(date: datetime.date) -> float:
    return float(date.toordinal() - EPOCH.toordinal())


def date_text(day: float) -> str:
    """Returns the date of a day number like 2020-01-31."""
    return (EPOCH + datetime.timedelta(min(max(day, FIRST_DAY), LAST_DAY))).isoformat()


def date_readings(text: str) -> dict[str, datetime.date]:
    """Returns the date that the text stands for under each order that explains it.

    A typed cell of a workbook or a Parquet file is read from its `str`, which has the year first.
    """
    if match := _YEAR_FIRST.fullmatch(text):
        parts = dict.fromkeys((DAY_FIRST, MONTH_FIRST), match.group(1, 3, 4))
    elif match := _YEAR_LAST.fullmatch(text):
        parts = {DAY_FIRST: match.group(4, 3, 1), MONTH_FIRST: match.group(4, 1, 3)}
    elif (match := _MONTH_NAME.fullmatch(text)) and match[3].lower() in _MONTHS:
        parts = dict.fromkeys((DAY_FIRST, MONTH_FIRST), (match[4], str(_MONTHS.index(match[3].lower()) + 1), match[1]))
    else:
        return {}
    found = {}
    for order, (year, month, day) in parts.items():
        with contextlib.suppress(ValueError):
            found[order] = datetime.date(int(year), int(month), int(day))
    return found


def certain_dates(texts: Iterable[str]) -> set[datetime.date]:
    """Returns the dates of those texts that can be read in only one way, like 31.12.9999 or 01/01/1900."""
    readings = ({*date_readings(text).values()} for text in texts)
    return {date for dates in readings if len(dates) == 1 for date in dates}


def proven_order(column: Iterable[Cells], missing: Container[datetime.date]) -> str | None:
    """Returns the order of the first date that only one order explains, or None.

    ``missing`` has the dates that stand for a missing value. Such a code, like 31/12/9999, proves nothing.
    """
    for cells in column:
        distinct: Iterable[Any] = cells if isinstance(cells, list) else plain(cells).to_pylist()
        for text in dict.fromkeys(cell for cell in distinct if isinstance(cell, str)):
            text = tidy(text)
            if _YEAR_LAST.fullmatch(text) and len(found := date_readings(text)) == 1:
                [(order, date)] = found.items()
                if date not in missing:
                    return order
    return None
