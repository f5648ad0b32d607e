"""Reads dates. A date becomes its number of days since January 1, 1970, and a time of day is dropped.

`2020-03-04` is never in doubt, but `03/04/2020` is March 4 in one country and April 3 in another. The order of day and
month is never guessed: it comes from the site's setting `dateOrder`, or from a date in the same column that only one
order explains, like `25/04/2020`.
"""

import contextlib
import datetime
import math
import re
from collections.abc import Container, Iterable
from typing import Any

from umbel.tables.columns import tidy
from umbel.tables.notation import is_text, plain
from umbel.tables.source import Cells

EPOCH = datetime.date(1970, 1, 1)
DAY_ZERO = datetime.date(1899, 12, 30)  # of spreadsheets, where a reference to an empty cell gives 0
FIRST_DAY = (datetime.date.min - EPOCH).days
LAST_DAY = (datetime.date.max - EPOCH).days
DAY_FIRST = "DayFirst"
MONTH_FIRST = "MonthFirst"
ZONE = r"Z|UTC|GMT|[-+]\d\d(?::?\d\d(?::\d\d)?)?"  # some offsets had seconds when patients were born
_TIME = rf"(?:[T :]\d\d?[:.]\d\d(?:[:.]\d\d(?:[:.]\d+)?)?(?: ?[AP]M)?(?: ?(?:{ZONE}))?)?"
_YEAR_FIRST = re.compile(rf"(\d{{4}})([-/.])(\d\d?)\2(\d\d?){_TIME}", re.ASCII)
# As registries write it. With the year last, the "month" would be 18 or more, so such a date is not taken for this.
_DIGITS = re.compile(r"(1[89]\d\d|20\d\d|9999)()(\d\d)(\d\d)", re.ASCII)
_YEAR_LAST = re.compile(rf"(\d\d?)([-/.])(\d\d?)\2(\d{{4}}){_TIME}", re.ASCII)
# SAS, Stata and Oracle export the day before the month's name, and SQL Server after it.
_DAY_NAME = re.compile(rf"(?P<day>\d\d?)([-/ ]?)(?P<month>[A-Za-z]+)\2(?P<year>\d{{4}}){_TIME}", re.ASCII)
_NAME_DAY = re.compile(rf"(?P<month>[A-Za-z]+) (?P<day>\d\d?),? (?P<year>\d{{4}}){_TIME}", re.ASCII)
_NAMES = "january february march april may june july august september october november december"
_MONTHS = {name[:length]: str(number) for number, name in enumerate(_NAMES.split(), 1) for length in (3, None)}


def day_number(date: datetime.date) -> float:
    return float(date.toordinal() - EPOCH.toordinal())


def early_date(serial: float, *, from_1904: bool, one_late: bool) -> datetime.date:
    """Returns the date of a spreadsheet's negative day number, for which the libraries give only a time of day.

    Args:
        one_late: Whether the file is from XlsxWriter or xlwt, which count these days from December 31, 1899.
    """
    start = datetime.date(1904, 1, 1) if from_1904 else DAY_ZERO + datetime.timedelta(one_late)
    return datetime.date.fromordinal(max(1, start.toordinal() + math.floor(serial)))


def date_text(day: float) -> str:
    """Returns the date of a day number like 2020-01-31."""
    return (EPOCH + datetime.timedelta(min(max(day, FIRST_DAY), LAST_DAY))).isoformat()


def date_readings(text: str) -> dict[str, datetime.date]:
    """Returns the date that the text stands for under each order that explains it.

    A typed cell of a workbook or a Parquet file is read from its `str`, which has the year first.
    """
    match = _YEAR_FIRST.fullmatch(text) or _DIGITS.fullmatch(text)
    if match:
        parts = dict.fromkeys((DAY_FIRST, MONTH_FIRST), match.group(1, 3, 4))
    elif match := _YEAR_LAST.fullmatch(text):
        parts = {DAY_FIRST: match.group(4, 3, 1), MONTH_FIRST: match.group(4, 1, 3)}
    elif (match := _DAY_NAME.fullmatch(text) or _NAME_DAY.fullmatch(text)) and match["month"].lower() in _MONTHS:
        parts = dict.fromkeys((DAY_FIRST, MONTH_FIRST), (match["year"], _MONTHS[match["month"].lower()], match["day"]))
    else:
        return {}
    readings = {}
    for order, (year, month, day) in parts.items():
        with contextlib.suppress(ValueError):
            readings[order] = datetime.date(int(year), int(month), int(day))
    return readings


def formatted_time(text: str, form: str) -> datetime.datetime | None:
    """Returns the time if the text has the site's format. Without separators, every part must have all its digits."""
    if text.isdigit() and len(text) == 7:  # a number has lost its leading zero
        text = f"0{text}"
    try:
        moment = datetime.datetime.strptime(text, form)
    except ValueError:
        return None
    return None if text.isdigit() and moment.strftime(form) != text else moment


def certain_dates(texts: Iterable[str]) -> set[datetime.date]:
    """Returns the dates of those texts that can be read in only one way, like 31.12.9999 or 01/01/1900."""
    readings = ({*date_readings(text).values()} for text in texts)
    return {date for dates in readings if len(dates) == 1 for date in dates}


def proven_order(column: Iterable[Cells], missing: Container[datetime.date]) -> str | None:
    """Returns the order of the first date that only one order explains, or None.

    ``missing`` has the dates that stand for a missing value. Such a code, like 31/12/9999, proves nothing.
    """
    for cells in column:
        if not isinstance(cells, list) and not is_text(cells := plain(cells)):
            continue
        distinct: Iterable[Any] = cells if isinstance(cells, list) else cells.to_pylist()
        for text in dict.fromkeys(cell for cell in distinct if isinstance(cell, str)):
            text = tidy(text)
            if _YEAR_LAST.fullmatch(text):
                readings = date_readings(text)
                if len(readings) == 1:
                    [(order, date)] = readings.items()
                    if date not in missing:
                        return order
    return None
