"""Finds the errors and the uncalculated formulas of an xlsx sheet, which calamine gives as empty cells."""

from __future__ import annotations

import re
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO
from xml.etree import ElementTree

from umbel.analytics.tables.errors import NO_RESULT

BOOK, LINKS = "xl/workbook.xml", "xl/_rels/workbook.xml.rels"
SIGNS = re.compile(rb"""t=["']e["']|[<:]f[ />]""")  # a sheet without them need not be parsed


def error_cells(path: Path, sheet: str) -> Iterator[tuple[int, int, str]]:
    """Yields row and column, from 0, and the text. Yields nothing for the other formats of workbooks."""
    if not zipfile.is_zipfile(path):
        return
    with zipfile.ZipFile(path) as archive:
        if (part := part_of(archive, sheet)) is None:
            return
        with archive.open(part) as file:
            if _has_signs(file):
                file.seek(0)
                yield from _errors_in(file)


def part_of(archive: zipfile.ZipFile, sheet: str) -> str | None:
    parts = {name.lower(): name for name in archive.namelist()}
    if BOOK not in parts or LINKS not in parts:
        return None
    book, links = (ElementTree.fromstring(archive.read(parts[member])) for member in (BOOK, LINKS))
    entries = (node for node in book.iterfind(".//{*}sheet") if node.get("name") == sheet)
    ids = [value for entry in entries for key, value in entry.items() if key.endswith("}id")]
    target = next((link.get("Target", "") for link in links if link.get("Id") in ids), "")
    return parts.get("xl/" + target.lower().removeprefix("/").removeprefix("xl/"))


def _has_signs(file: IO[bytes]) -> bool:
    end = b""
    while chunk := file.read(1 << 20):
        if SIGNS.search(end + chunk):
            return True
        end = chunk[-4:]
    return False


def _errors_in(file: IO[bytes]) -> Iterator[tuple[int, int, str]]:
    """A row or a cell without a reference follows the one before it."""
    number = 0
    for _, row in ElementTree.iterparse(file):
        if row.tag.rpartition("}")[2] != "row":
            continue
        number, column = int(row.get("r", number + 1)), 0
        for cell in row:
            column = column_of(cell.get("r", "")) or column + 1
            kind, value = cell.get("t", "n"), cell.findtext("{*}v")
            if kind == "e" or (kind == "n" and not value and cell.find("{*}f") is not None):
                yield number - 1, column - 1, value or NO_RESULT
        row.clear()


def column_of(reference: str) -> int:
    letters = reference.rstrip("0123456789").upper()
    return sum((ord(letter) - ord("A") + 1) * int(26**power) for power, letter in enumerate(reversed(letters)))
