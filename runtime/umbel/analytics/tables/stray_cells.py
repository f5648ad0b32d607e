"""Loads an xlsx sheet that has a cell far from its table.

calamine allocates the whole rectangle around the filled cells. With one blank typed into the last row, a workbook of a
few kilobytes needs gigabytes. Such a sheet is loaded from a copy without its blanks, or refused if that does not help.
"""

from __future__ import annotations

import io
import re
import zipfile
from pathlib import Path
from typing import IO
from xml.etree import ElementTree

from python_calamine import CalamineSheet, CalamineWorkbook

from umbel.analytics.tables.error_cells import column_of, part_of
from umbel.analytics.tables.errors import TableError, quoted

HARMLESS_CELLS = 10_000_000  # a rectangle of so many takes about 400 MB
EMPTY_TO_FILLED = 100  # a larger rectangle may have so many cells for each filled one
DIMENSION = re.compile(rb"""dimension ref=["'](?:[A-Z]+\d+:)([A-Z]+)(\d+)""")


def load_sheet(book: CalamineWorkbook, path: Path, sheet: str) -> CalamineSheet:
    """Returns a sheet of ``book``, which was opened from ``path``. Other formats than xlsx are loaded as they are."""
    if not zipfile.is_zipfile(path):
        return book.get_sheet_by_name(sheet)
    with zipfile.ZipFile(path) as archive:
        if (part := part_of(archive, sheet)) is None or not _excess(archive, part):
            return book.get_sheet_by_name(sheet)
        with zipfile.ZipFile(buffer := io.BytesIO(), "w") as copy:
            for name in archive.namelist():
                copy.writestr(name, _without_blanks(archive, part) if name == part else archive.read(name))
            if excess := _excess(copy, part):
                remedy = "delete the rows below the table and the columns beside it"
                raise TableError("TableUnreadable", f"the sheet {quoted(sheet)} {excess}; {remedy}")
    buffer.seek(0)
    with CalamineWorkbook.from_filelike(buffer) as cleaned:
        return cleaned.get_sheet_by_name(sheet)


def _excess(archive: zipfile.ZipFile, part: str) -> str | None:
    """Describes a sheet's extent if it is too large for its number of cells."""
    with archive.open(part) as file:
        # The stated extent includes cells that are only formatted, so it can only show that all is well.
        stated = DIMENSION.search(file.read(4096))
        most = max(HARMLESS_CELLS, archive.getinfo(part).file_size)
        if stated and column_of(stated[1].decode()) * int(stated[2]) <= most:
            return None
        file.seek(0)
        filled, rows, columns = _extent(file)
    if rows * columns <= max(HARMLESS_CELLS, EMPTY_TO_FILLED * filled):
        return None
    return f"has only {filled:,} filled cells, but reaches row {rows}, column {columns}"


def _without_blanks(archive: zipfile.ZipFile, part: str) -> bytes:
    """Returns a sheet's XML, in which the cells that held only white space are empty."""
    shared = next((name for name in archive.namelist() if name.lower() == "xl/sharedstrings.xml"), None)
    strings = ElementTree.fromstring(archive.read(shared)).findall("{*}si") if shared else []
    blanks = {str(index) for index, string in enumerate(strings) if _is_blank(string)}
    root = ElementTree.fromstring(archive.read(part))
    for cell in root.iterfind("{*}sheetData/{*}row/{*}c[@t]"):
        if cell.findtext("{*}v") in blanks if cell.get("t") == "s" else _is_blank(cell):
            del cell[:], cell.attrib["t"]
    return ElementTree.tostring(root, encoding="unicode").encode()


def _is_blank(element: ElementTree.Element) -> bool:
    return not "".join(element.itertext()).strip()


def _extent(file: IO[bytes]) -> tuple[int, int, int]:
    """Returns the number of cells with a value, and the last row and column that have one."""
    filled = rows = columns = number = 0
    for _, row in ElementTree.iterparse(file):
        if row.tag.rpartition("}")[2] != "row":
            continue
        number, column = int(row.get("r", number + 1)), 0
        for cell in row:
            column = column_of(cell.get("r", "")) or column + 1
            if len(cell):
                filled, rows, columns = filled + 1, number, max(columns, column)
        row.clear()
    return filled, rows, columns
