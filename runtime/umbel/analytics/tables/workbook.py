"""Reads workbooks, of which one sheet is loaded into memory."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from python_calamine import CalamineWorkbook, SheetTypeEnum, SheetVisibleEnum

from umbel.analytics.tables.body import Body, left_margin
from umbel.analytics.tables.columns import key
from umbel.analytics.tables.error_cells import error_cells
from umbel.analytics.tables.errors import TableError, quoted
from umbel.analytics.tables.settings import TableSettings
from umbel.analytics.tables.source import BLOCK_ROWS, HEADER_ROWS, Block, find_header, given_names, names_in, positions
from umbel.analytics.tables.stray_cells import load_sheet
from umbel.analytics.tables.totals import check_labeled_row


class Workbook:
    """The reader of workbooks, which loads one sheet into memory."""

    delimiter: str | None = None

    def __init__(self, path: Path, wanted: Sequence[str], settings: TableSettings) -> None:
        with path.open("rb") as file, CalamineWorkbook.from_filelike(file) as book:
            name = _sheet_of(book, path, wanted, settings)
            sheet = load_sheet(book, path, name)
            self._rows: list[list[Any]] = sheet.to_python(skip_empty_area=False)
        if not self._rows:
            raise TableError("TableUnreadable", f"the sheet {quoted(name)} is empty")
        self._above = 0 if settings.names else find_header(self._rows[:HEADER_ROWS], wanted)[1] + 1
        self.header = given_names(settings, len(self._rows[0])) or names_in(self._rows[self._above - 1])
        self._places = positions(self.header, wanted)
        # Notes to the right of the last named column must not turn an empty row into a record.
        self._width = max((place + 1 for place, title in enumerate(self.header) if title), default=len(self.header))
        self._restore_errors(path, name)
        for (top, left), (bottom, right) in sheet.merged_cell_ranges or ():
            if top >= self._above and left == right < len(self._rows[0]):  # the value holds for each of these rows
                for row in self._rows[top + 1 : bottom + 1]:
                    row[left] = self._rows[top][left]
        header = "given by `names`" if settings.names else f"row {self._above}"
        self.facts = {"format": "workbook", "sheet": name, "header": header}

    def _restore_errors(self, path: Path, sheet: str) -> None:
        """Puts the errors of formulas back into the cells, which calamine reads as empty.

        A row with nothing else stays empty, because formulas are often filled down beyond the last record.
        """
        places = {*self._places.values()}
        for number, place, text in error_cells(path, sheet):
            if self._above <= number < len(self._rows) and place in places:
                row = self._rows[number]
                if len(row) == 1 or any(cell != "" for cell in row):
                    row[place] = text

    def blocks(self) -> Iterator[Block]:
        body = self._body(self._places)
        yield from self._records(body)
        body.end()
        for number, row in body.labeled_rows(self._rows):
            check_labeled_row(number, row, lambda place: self._records(self._body({"": place})))
        self.facts["skipped rows"] = str(body.skipped)

    def _body(self, places: dict[str, int]) -> Body:
        left = left_margin(self._rows[max(self._above - 1, 0) :])
        return Body(self.header[: self._width], places, self._width, left)

    def _records(self, body: Body) -> Iterator[Block]:
        for start in range(self._above, len(self._rows), BLOCK_ROWS):
            yield body.block(start + 1, [row[: self._width] for row in self._rows[start : start + BLOCK_ROWS]])


def _rows_of(book: CalamineWorkbook, path: Path, sheet: str, count: int) -> list[list[Any]]:
    return load_sheet(book, path, sheet).to_python(skip_empty_area=False, nrows=count)


def _sheet_of(book: CalamineWorkbook, path: Path, wanted: Sequence[str], settings: TableSettings) -> str:
    sheets = [sheet for sheet in book.sheets_metadata if sheet.typ == SheetTypeEnum.WorkSheet]
    if settings.sheet is not None:
        if named := [sheet.name for sheet in sheets if key(sheet.name) == key(settings.sheet)]:
            return named[0]
        names = ", ".join(quoted(sheet.name) for sheet in sheets)
        raise TableError("TableUnreadable", f"there is no sheet {quoted(settings.sheet)}; the workbook has {names}")
    visible = [sheet.name for sheet in sheets if sheet.visible == SheetVisibleEnum.Visible]
    if len(visible) == 1:
        return visible[0]
    heads = {name: rows for name in visible if (rows := _rows_of(book, path, name, HEADER_ROWS))}
    if not heads:
        raise TableError("TableUnreadable", "the workbook is empty")
    found = {name: find_header(rows, wanted)[0][0] for name, rows in heads.items()}
    best = [name for name in heads if found[name] == max(found.values())]
    if len(best) > 1 and (settings.names or found[best[0]] == len({*map(key, wanted)})):
        text = f"the sheets {', '.join(map(quoted, best))} could each be the table; set `sheet` to one of them"
        raise TableError("TableAmbiguous", text)
    return best[0]
