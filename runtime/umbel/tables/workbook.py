"""Reads the table in one sheet of a workbook."""

import copy
import itertools
import struct
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO, Any, Self

from umbel.tables.archives import Archive
from umbel.tables.body import Body, Numbered, left_margin
from umbel.tables.columns import key
from umbel.tables.errors import NO_RESULT, TableError, not_a_record, quoted
from umbel.tables.settings import TableSettings
from umbel.tables.sheets.ods import CONTENT, OdsLoader
from umbel.tables.sheets.sheet import Sheet, SheetLoader
from umbel.tables.sheets.xls import XlsLoader
from umbel.tables.sheets.xlsb import BINARY_BOOK, XlsbLoader
from umbel.tables.sheets.xlsx import XlsxLoader, parts_in
from umbel.tables.source import BLOCK_ROWS, HEADER_ROWS, Block, find_header, given_names, names_in, positions
from umbel.tables.summary_rows import SummaryRowSearch
from umbel.tables.totals import check_labeled_row


class Workbook:
    """The reader of workbooks, which keeps the filled cells of one sheet in memory."""

    delimiter: str | None = None

    def __init__(self, path: Path, wanted: Sequence[str], settings: TableSettings) -> None:
        try:
            with path.open("rb") as file:
                name, sheet = _sheet_of(_loader_of(file), wanted, settings)
        except (ValueError, OverflowError, struct.error) as error:
            raise TableError("TableUnreadable", f"the file is corrupt or is not a table ({error})") from None
        if not sheet.rows:
            raise TableError("TableUnreadable", f"the sheet {quoted(name)} is empty")
        self._sheet = sheet
        self._settings = settings
        self._is_checked = bool(settings.all_records)
        self._above = 0 if settings.names else find_header(_head_of(sheet), wanted)[1] + 1
        settings.check_last_row(self._above)
        self._end = min(max(sheet.rows) + 1, settings.last_row or max(sheet.rows) + 1)
        self.header = given_names(settings, sheet.width) or names_in(sheet.row(self._above - 1, sheet.width))
        self._places = positions(self.header, wanted)
        # Notes to the right of the last named column must not turn an empty row into a record.
        self._width = max((place + 1 for place, title in enumerate(self.header) if title), default=len(self.header))
        self._named = sum(map(bool, self.header))
        self._check_uncalculated_rows(settings.last_row or sys.maxsize)
        self._restore_errors()
        self._fill_merged()
        self._left = left_margin(row for _, row in self._rows(max(self._above - 1, 0)))
        header = "given by `names`" if settings.names else f"row {self._above}"
        self.facts = {"format": "workbook", "sheet": name, "header": header}

    def _fill_merged(self) -> None:
        """Gives a merged cell's value to each of its rows. A record that is merged in every column is still one."""
        sheet = self._sheet
        columns = Counter[int]()
        for top, bottom, places in sheet.merged:
            if top >= self._above:
                place = places.start
                if place < self._width:
                    numbers = range(top + 1, min(bottom + 1, self._end))
                    columns.update(dict.fromkeys(numbers, sum(map(bool, self.header[place : places.stop]))))
                    if places.stop == place + 1:  # `len` overflows for the range of a damaged file
                        value = sheet.row(top, self._width)[place]
                        if value != "":
                            for number in numbers:
                                sheet.put(number, place, value)
        for number, merged in columns.items():
            if merged >= self._named > 1:
                sheet.rows.pop(number, None)

    def _check_uncalculated_rows(self, end: int) -> None:
        """Refuses a row with an uncalculated formula in every column, which looks empty but can be a record."""
        summaries = {number for number, _ in self._sheet.aggregates}
        named = {place for place, title in enumerate(self.header) if title}
        counts = Counter(at for at, place, text in self._sheet.errors if text == NO_RESULT and place in named)
        for number, count in counts.items():
            if count == self._named > 1 and self._above <= number < end and number not in summaries:
                fault = f"row {number + 1} has only formulas without a stored result"
                raise TableError("TableUnreadable", f"{fault}; recalculate them in a spreadsheet, and save")

    def _restore_errors(self) -> None:
        """Puts the errors of formulas into their cells.

        A row with nothing else stays empty, because formulas are often filled down beyond the last record.
        """
        places = {*self._places.values()}
        for number, place, text in self._sheet.errors:
            is_read = self._above <= number < self._end and place in places
            if is_read and (self._width == 1 or self._sheet.values(number)):
                self._sheet.put(number, place, text)

    def with_all_columns(self) -> Self:
        """Returns a reader of the same rows that also yields the columns that were not wanted."""
        other = copy.copy(self)
        other._places = positions(self.header, ())
        other.facts = {}
        return other

    def blocks(self) -> Iterator[Block]:
        search = SummaryRowSearch(self.header, self._places, enabled=not self._is_checked)
        body = self._body(self._places | search.places)
        records = 0
        last = 0
        if not self._is_checked:
            self._check_formulas()
        for block in search.watching(self._records(body)):
            records += len(block.rows)
            last = int(block.rows[-1]) if len(block.rows) else last
            yield block
        if not self._is_checked:
            self._check_filled_down(last - 1)
            body.end()
            for number, row in body.labeled_rows(lambda number: self._sheet.row(number - 1, self._sheet.width)):
                check_labeled_row(number, row, lambda place: self._records(self._body({"": place})))
            search.end()
        self._is_checked = True
        self.facts |= body.facts() | {"skipped rows": str(self._end - self._above - records)}

    def _check_formulas(self) -> None:
        """Refuses a row that aggregates a column. One that has typed numbers too may hold an imputed value."""
        for number, place in self._sheet.aggregates:
            if self._above <= number < self._end and place < self._width:
                numbers = sum(not isinstance(cell, str) for cell in self._sheet.values(number))
                uncalculated = self._sheet.row(number, self._width)[place] == ""
                if self._sheet.values(number) and numbers + uncalculated <= self._sheet.formulas[number].bit_count():
                    raise not_a_record(number + 1, f"has a formula in column {place + 1} that summarizes this column")

    def _check_filled_down(self, last: int) -> None:
        """Refuses rows up to the index ``last`` that have only formulas, and lack a cell that is typed above them."""
        sheet = self._sheet
        first = last
        if not sheet.formulas[last]:
            return
        for number in sorted((at for at in sheet.rows if self._above <= at <= last), reverse=True):
            typed = sheet.typed(number, self._width)
            if typed:
                row = sheet.row(last, self._width)
                if not all(str(row[place]).strip() for place in typed):
                    raise not_a_record(first + 1, "has only formulas, which seem to be filled down below the records")
                return
            first = number if sheet.formulas[number] else first

    def _body(self, places: dict[str, int]) -> Body:
        header = self.header[: self._width]
        declared = self._places.values()
        return Body(header, places, self._width, self._left, declared=declared, settings=self._settings)

    def _rows(self, start: int) -> Iterator[Numbered]:
        """Yields the rows from the index ``start`` on. One empty row stands for a run of them."""
        for number in sorted(self._sheet.rows):
            if start <= number < self._end:
                if number > start:
                    yield number, ()
                start = number + 1
                yield start, self._sheet.row(number, self._width)

    def _records(self, body: Body) -> Iterator[Block]:
        rows = self._rows(self._above)
        while some := list(itertools.islice(rows, BLOCK_ROWS)):
            yield body.block(some)


def _loader_of(file: IO[bytes]) -> SheetLoader:
    start = file.read(2)
    if start != b"PK":
        return XlsLoader(start + file.read())
    archive = Archive(file)
    if BINARY_BOOK in parts_in(archive):
        return XlsbLoader(file, archive)
    return OdsLoader(archive) if CONTENT in archive.namelist() else XlsxLoader(file, archive)


def _head_of(sheet: Sheet) -> list[list[Any]]:
    return [sheet.values(number) for number in range(min(HEADER_ROWS, max(sheet.rows, default=-1) + 1))]


def _sheet_of(book: SheetLoader, wanted: Sequence[str], settings: TableSettings) -> tuple[str, Sheet]:
    name = _chosen_name(book, wanted, settings)
    return name, book.load(name)


def _chosen_name(book: SheetLoader, wanted: Sequence[str], settings: TableSettings) -> str:
    if settings.sheet is not None:
        named = [name for name in book.visible if key(name) == key(settings.sheet)]
        if named:
            return named[0]
        names = ", ".join(map(quoted, book.visible))
        raise TableError("TableUnreadable", f"there is no sheet {quoted(settings.sheet)}; the workbook has {names}")
    visible = [name for name, is_shown in book.visible.items() if is_shown]
    if len(visible) == 1:
        return visible[0]
    heads = {name: rows for name in visible if (rows := _head_of(book.load(name)))}
    if not heads:
        raise TableError("TableUnreadable", "the workbook is empty")
    found = {name: find_header(rows, wanted)[0][0] for name, rows in heads.items()}
    best = [name for name in heads if found[name] == max(found.values())]
    if len(best) > 1 and (settings.names or found[best[0]] == len({*map(key, wanted)})):
        text = f"the sheets {', '.join(map(quoted, best))} could each be the table; set `sheet` to one of them"
        raise TableError("TableAmbiguous", text)
    return best[0]
