"""Loads xls sheets with xlrd, which does not pad rows to a rectangle, and tells errors from empty cells."""

import contextlib
import datetime
import io
import math
from collections.abc import Iterator
from typing import Any

from umbel.tables.dates import early_date
from umbel.tables.errors import NO_RESULT, TableError
from umbel.tables.sheets.sheet import Sheet
from umbel.tables.sheets.superscripts import marked_number, runs_of

# The record with the author's name, as only xlwt writes it. That library stores an empty text for every formula, and
# for nothing else.
BY_XLWT = b"\x5c\x00\x70\x00" + b"None".ljust(112)


class XlsLoader:
    """An xls workbook, whose sheets are all loaded at once."""

    def __init__(self, content: bytes) -> None:
        try:
            import xlrd  # a client's image may lack it
        except ImportError:
            text = "xls files need xlrd; run pip install xlrd, or save the table as xlsx"
            raise TableError("TableUnreadable", text) from None
        self._xlrd = xlrd
        self._is_by_xlwt = BY_XLWT in content
        with _parsing():  # merged cells count as formatting
            self._book = xlrd.open_workbook(
                file_contents=content, logfile=io.StringIO(), ragged_rows=True, formatting_info=True
            )
        self.visible = {sheet.name: not sheet.visibility for sheet in self._book.sheets()}

    def load(self, name: str) -> Sheet:
        xlrd = self._xlrd
        loaded = self._book.sheet_by_name(name)
        sheet = Sheet(merged=[(top, end - 1, range(left, right)) for top, end, left, right in loaded.merged_cells])
        for number in range(loaded.nrows):
            for place, (kind, value) in enumerate(
                zip(loaded.row_types(number), loaded.row_values(number), strict=True)
            ):
                if kind == xlrd.XL_CELL_ERROR:
                    sheet.put_error(number, place, xlrd.error_text_from_code.get(value, "#VALUE!"))
                elif kind == xlrd.XL_CELL_DATE:
                    sheet.put(number, place, self._date(value))
                elif kind == xlrd.XL_CELL_NUMBER:
                    sheet.put(number, place, int(value) if value.is_integer() and abs(value) < 2**29 else value)
                elif value != "":
                    sheet.put(number, place, bool(value) if kind == xlrd.XL_CELL_BOOLEAN else value)
                elif kind == xlrd.XL_CELL_TEXT and self._is_by_xlwt:
                    sheet.put_error(number, place, NO_RESULT)
        with _parsing():
            self._mark_numbers(loaded, sheet)
        return sheet

    def _mark_numbers(self, loaded: Any, sheet: Sheet) -> None:
        raised = {index for index, font in enumerate(self._book.font_list) if font.escapement == 1}
        for (number, place), runs in loaded.rich_text_runlist_map.items() if raised else ():
            first = self._book.xf_list[loaded.cell_xf_index(number, place)].font_index
            starts = [(start, font in raised) for start, font in [(0, first), *runs]]
            text = marked_number(runs_of(loaded.cell_value(number, place), starts))
            if text:
                sheet.put(number, place, text)

    def _date(self, days: float) -> Any:
        if -math.inf < days <= -1:
            return early_date(days, from_1904=bool(self._book.datemode), one_late=self._is_by_xlwt)
        try:
            moment = self._xlrd.xldate_as_datetime(days, self._book.datemode)
        except OverflowError:
            return days
        return moment.time() if days < 1 else moment.date() if moment.time() == datetime.time() else moment


@contextlib.contextmanager
def _parsing() -> Iterator[None]:
    try:
        yield
    except Exception as error:  # on a damaged file, xlrd fails with errors of many built-in types
        text = f"the file is corrupt, password-protected or not a table ({error}); save it as xlsx, without a password"
        raise TableError("TableUnreadable", text) from None
