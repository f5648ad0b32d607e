"""Refuses an xlsx sheet with a cell far from its table, before the sheet is loaded.

calamine allocates the whole rectangle around the filled cells. With one blank typed into the last row, a workbook of a
few kilobytes needs gigabytes.
"""

from __future__ import annotations

import re
import zipfile
from pathlib import Path
from typing import IO
from xml.etree import ElementTree

from umbel.analytics.tables.error_cells import column_of, part_of
from umbel.analytics.tables.errors import TableError, quoted

HARMLESS_CELLS = 10_000_000  # a rectangle of so many takes about 400 MB
EMPTY_TO_FILLED = 100  # a larger rectangle may have so many cells for each filled one
DIMENSION = re.compile(rb"""dimension ref=["'](?:[A-Z]+\d+:)([A-Z]+)(\d+)""")


def check_extent(path: Path, sheet: str) -> None:
    """Raises TableError. Does nothing for the other formats of workbooks."""
    if not zipfile.is_zipfile(path):
        return
    with zipfile.ZipFile(path) as archive:
        if (part := part_of(archive, sheet)) is None:
            return
        with archive.open(part) as file:
            # The stated extent includes cells that are only formatted, so it can only show that all is well.
            stated = DIMENSION.search(file.read(4096))
            most = max(HARMLESS_CELLS, archive.getinfo(part).file_size)
            if stated and column_of(stated[1].decode()) * int(stated[2]) <= most:
                return
            file.seek(0)
            filled, rows, columns = _extent(file)
    if rows * columns > max(HARMLESS_CELLS, EMPTY_TO_FILLED * filled):
        found = f"the sheet {quoted(sheet)} has only {filled:,} filled cells, but reaches row {rows}, column {columns}"
        raise TableError("TableUnreadable", f"{found}; delete the rows below the table and the columns beside it")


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
