"""Loads xlsb sheets with calamine, from a copy whose cells are packed together, as `xlsx` does for a sparse sheet.

The record types are those of Microsoft's specification [MS-XLSB].
"""

import io
import itertools
import shutil
import struct
import zipfile
from array import array
from collections.abc import Iterator
from typing import IO
from xml.etree import ElementTree

from python_calamine import CalamineWorkbook

from umbel.tables.sheets.sheet import Sheet
from umbel.tables.sheets.superscripts import marked_number, runs_of
from umbel.tables.sheets.xlsx import loaded_sheet, parts_in, visible_sheets

BINARY_BOOK = "xl/workbook.bin"
LINKS = "xl/_rels/workbook.bin.rels"
STRINGS = "xl/sharedstrings.bin"
STYLES = "xl/styles.bin"
ROW = 0
SHARED_TEXT = 7
STRING = 19
FONT = 43
BEGIN_DATA = 145
END_DATA = 146
EXTENT = 148
SHEET = 156
MERGED = 176
BLANK = 1
CELLS = range(1, 12)
FAILED = (3, 11)
SHORT_CELLS = range(12, 19)  # like the first seven of CELLS, but without a column: each follows the cell before it
ERRORS = {0: "#NULL!", 7: "#DIV/0!", 23: "#REF!", 29: "#NAME?", 36: "#NUM!", 42: "#N/A"}
PACKED_WIDTH = 1024


class XlsbLoader:
    """An open xlsb workbook."""

    def __init__(self, file: IO[bytes], archive: zipfile.ZipFile) -> None:
        file.seek(0)
        with CalamineWorkbook.from_filelike(file) as book:
            self.visible = visible_sheets(book)
        self._archive = archive
        self._parts = parts_in(archive)

    def load(self, name: str) -> Sheet:
        sheet = Sheet()
        numbers = array("q")
        places = array("q")
        part = self._part_of(name)
        packed = bytearray(_record(EXTENT, bytes(16)) + _record(BEGIN_DATA))
        for number, place, kind, content in self._cells(part, sheet):
            row, column = divmod(len(numbers), PACKED_WIDTH)
            packed += b"" if column else _record(ROW, struct.pack("<I13x", row))
            packed += _record(kind, struct.pack("<I", column) + content)
            numbers.append(number)
            places.append(place)
        buffer = io.BytesIO()
        with zipfile.ZipFile(buffer, "w") as copy:
            copy.writestr(self._parts[part], packed + _record(END_DATA))
            for key, member in self._parts.items():
                if key in (BINARY_BOOK, LINKS, STRINGS, STYLES, "_rels/.rels"):
                    with self._archive.open(member) as source, copy.open(member, "w") as target:
                        shutil.copyfileobj(source, target)
        buffer.seek(0)
        with CalamineWorkbook.from_filelike(buffer) as book:
            rows = loaded_sheet(book, name, merged_cells=False).to_python(skip_empty_area=False)
        for number, place, value in zip(numbers, places, itertools.chain.from_iterable(rows), strict=False):
            sheet.put(number, place, value)
        return sheet

    def _cells(self, part: str, sheet: Sheet) -> Iterator[tuple[int, int, int, bytes]]:
        """Yields each cell's row, column, type, and style with value. What calamine would lose goes into ``sheet``."""
        number = 0
        place = -1
        marked = self._marked_numbers()
        for stored, data in self._records(part):
            if stored == ROW:
                number = _integer(data)
                place = -1
            elif stored == MERGED:
                top, bottom, left, right = struct.unpack_from("<4I", data)
                sheet.merged.append((top, bottom, range(left, right + 1)))
            elif stored in CELLS or stored in SHORT_CELLS:
                kind, place, content = (
                    (stored, _integer(data), data[4:]) if stored in CELLS else (stored - len(CELLS), place + 1, data)
                )
                if kind in FAILED:
                    sheet.put_error(number, place, ERRORS.get(struct.unpack_from("4xB", content)[0], "#VALUE!"))
                elif kind == SHARED_TEXT and (text := marked.get(_integer(content, 4))):
                    sheet.put(number, place, text)
                elif kind != BLANK:
                    yield number, place, kind, content

    def _marked_numbers(self) -> dict[int, str | None]:
        fonts = (data for kind, data in self._records(STYLES) if kind == FONT)
        raised = {index for index, font in enumerate(fonts) if font[6:8] == b"\1\0"}
        found = {}
        for index, data in enumerate(data for kind, data in self._records(STRINGS) if kind == STRING) if raised else ():
            if _integer(data) & 1:  # it has runs
                text, end = _text(data, 1)
                runs = struct.iter_unpack("<HH", data[end + 4 :][: 4 * _integer(data, end)])
                found[index] = marked_number(runs_of(text, [(0, False), *((at, font in raised) for at, font in runs)]))
        return found

    def _part_of(self, name: str) -> str:
        links = ElementTree.fromstring(self._archive.read(self._parts[LINKS]))
        targets = {link.get("Id"): link.get("Target", "").lower() for link in links}
        for data in (data for kind, data in self._records(BINARY_BOOK) if kind == SHEET):
            link, end = _text(data, 8)
            part = "xl/" + targets.get(link, "").removeprefix("/").removeprefix("xl/")
            if part in self._parts and _text(data, end)[0] == name:
                return part
        raise ValueError("a sheet is missing")

    def _records(self, part: str) -> Iterator[tuple[int, bytes]]:
        content = self._archive.read(self._parts[part]) if part in self._parts else b""
        file = io.BytesIO(content)
        while file.tell() < len(content):
            kind = _read_varint(file)
            size = _read_varint(file)
            data = file.read(size)
            if len(data) < size:
                raise ValueError("a record is truncated")
            yield kind, data


def _integer(data: bytes, start: int = 0) -> int:
    return int.from_bytes(data[start : start + 4], "little")


def _text(data: bytes, start: int) -> tuple[str, int]:
    """Returns a text that begins with its length, and where it ends."""
    end = start + 4 + 2 * _integer(data, start)
    return data[start + 4 : end].decode("utf-16-le", "replace"), end


def _read_varint(file: IO[bytes]) -> int:
    number = 0
    for shift in (0, 7, 14, 21):
        (byte,) = struct.unpack("B", file.read(1))
        number |= (byte & 127) << shift
        if byte < 128:
            break
    return number


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + _varint(number >> 7)


def _record(kind: int, data: bytes = b"") -> bytes:
    return _varint(kind) + _varint(len(data)) + data
