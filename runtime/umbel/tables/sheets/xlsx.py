"""Loads xlsx sheets with calamine.

calamine allocates the whole rectangle around the filled cells, which one stray cell can blow up to 17 billion. So a
mostly empty xlsx sheet is given to it as a copy with all cells packed together, and the values are then put back in
their places. Either way, calamine alone decides what is a number, a date or text. It gives a formula's error as an
empty cell, so these are looked up in the sheet's XML.
"""

import datetime
import io
import math
import re
import shutil
import zipfile
from array import array
from collections.abc import Iterator
from html import escape
from typing import IO
from xml.etree import ElementTree

from python_calamine import CalamineError, CalamineSheet, CalamineWorkbook, SheetTypeEnum, SheetVisibleEnum

from umbel.tables.dates import early_date
from umbel.tables.errors import NO_RESULT
from umbel.tables.sheets.sheet import Sheet, column_of
from umbel.tables.sheets.superscripts import marked_number

BOOK = "xl/workbook.xml"
LINKS = "xl/_rels/workbook.xml.rels"
SMALL_EXTENT = 50_000  # cells, which take 2 MB
EXTENT_TO_FILLED = 5  # up to this ratio, the rectangle takes about as much memory as the packed cells
AREA = re.compile(r"([A-Z]+)(\d+):([A-Z]+)(\d+)")
XLSXWRITER = re.compile(
    rb'calcId="124519" ((calcMode="autoNoTable" )?fullCalcOnLoad="1"|calcMode="manual" calcOnSave="0")'
)
FROM_1904 = re.compile(rb"""date1904=["'](1|true)["']""")
ONE_DAY_LATE = re.compile(rb'(?s)rupBuild="4505".*' + XLSXWRITER.pattern)  # openpyxl has only the second part
SUPERSCRIPT = b"superscript"
FORMULA_SIGNS = (b't="e"', b"t='e'", b"<f>", b"<f ", b"<f/", b":f>", b":f ", b":f/")


class XlsxLoader:
    """An open xlsx workbook."""

    def __init__(self, file: IO[bytes], archive: zipfile.ZipFile) -> None:
        file.seek(0)
        self._book = CalamineWorkbook.from_filelike(file)
        self._archive = archive
        self.visible = visible_sheets(self._book)
        self._marked = _marked_strings(archive)
        self._settings = archive.read(BOOK) if BOOK in archive.namelist() else b""

    def load(self, name: str) -> Sheet:
        sheet = self._stored(name)
        self._restore_early_dates(name, sheet)
        for number, place in sheet.zeros if self._may_lack_results(sheet) else ():
            if place not in sheet.calculated and place < sheet.width:
                sheet.put_error(number, place, NO_RESULT)
        return sheet

    def _may_lack_results(self, sheet: Sheet) -> bool:
        """Returns whether the sheet's formulas may never have been calculated.

        XlsxWriter stores 0 for each formula that it was given no result for.

        Other libraries also ask for a new calculation, but one result shows that they have calculated the sheet.
        """
        book = self._settings
        return bool(XLSXWRITER.search(book)) or (b'fullCalcOnLoad="1"' in book and not sheet.calculated)

    def _restore_early_dates(self, name: str, sheet: Sheet) -> None:
        """Reads dates before 1900 from the sheet's XML, because calamine keeps only their time of day."""
        rows = (row.values() if isinstance(row, dict) else row for row in sheet.rows.values())
        if not any(datetime.time in map(type, row) for row in rows):
            return
        part = _part_of(self._archive, name)
        if not part:
            return
        from_1904, one_late = (bool(sign.search(self._settings)) for sign in (FROM_1904, ONE_DAY_LATE))
        with self._archive.open(part) as file:
            if not any(b">-" in chunk or chunk.startswith(b"-") for chunk in iter(lambda: file.read(1 << 20), b"")):
                return
            file.seek(0)
            for number, place, cell in _cells(file, []):
                text = cell.findtext("v", "")
                if text.startswith("-") and place < sheet.width:
                    is_time = isinstance(sheet.row(number, sheet.width)[place], datetime.time)
                    if is_time and -math.inf < float(text) <= -1:
                        sheet.put(number, place, early_date(float(text), from_1904=from_1904, one_late=one_late))

    def _see(self, sheet: Sheet, number: int, place: int, cell: ElementTree.Element) -> bool:
        """Notes what calamine would lose of a cell, and returns whether that includes its value."""
        _see_formula(sheet, number, place, cell)
        text = self._marked.get(cell.findtext("v", "")) if cell.get("t") == "s" else _marked_in(cell.find("is"))
        if text:
            sheet.put(number, place, text)
        return bool(text)

    def _stored(self, name: str) -> Sheet:
        part = _part_of(self._archive, name)
        if part is None:
            return self._rectangle(name)
        with self._archive.open(part) as file:
            is_dense, has_extras = _scan(file)
            file.seek(0)
            if not is_dense:
                return self._packed(name, part, file)
            try:
                sheet = self._rectangle(name)
            except CalamineError:  # as for a stated extent like A0:D5, which the packed copy does not have
                return self._packed(name, part, file)
            for number, place, cell in _cells(file, []) if has_extras or self._marked else ():
                self._see(sheet, number, place, cell)
        return sheet

    def _rectangle(self, name: str) -> Sheet:
        loaded = loaded_sheet(self._book, name, merged_cells=True)
        rows = loaded.to_python(skip_empty_area=False)
        ranges = loaded.merged_cell_ranges or ()
        merged = [(top, bottom, range(left, right + 1)) for (top, left), (bottom, right) in ranges]
        return Sheet(dict(enumerate(rows)), len(rows[0]) if rows else 0, merged=merged)

    def _packed(self, name: str, part: str, file: IO[bytes]) -> Sheet:
        sheet = Sheet()
        numbers = array("q")
        places = array("q")
        buffer = io.BytesIO()
        with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as copy:
            for member in {*self._archive.namelist()} - {part}:
                if "/worksheets/" not in member and member.lower().endswith((".xml", ".rels")):
                    with self._archive.open(member) as source, copy.open(member, "w") as target:
                        shutil.copyfileobj(source, target)
            with io.TextIOWrapper(copy.open(part, "w", force_zip64=True), "utf-8", newline="") as packed:
                packed.write("<worksheet><sheetData>")
                for number, place, cell in _cells(file, sheet.merged):
                    if not self._see(sheet, number, place, cell) and any(cell.itertext()):
                        numbers.append(number)
                        places.append(place)
                        packed.write(f"<row>{_xml_of(cell)}</row>")
                packed.write("</sheetData></worksheet>")
        buffer.seek(0)
        with CalamineWorkbook.from_filelike(buffer) as book:
            values = loaded_sheet(book, name, merged_cells=False).to_python(skip_empty_area=False)
        for number, place, (value,) in zip(numbers, places, values, strict=False):  # the last ones may have no result
            sheet.put(number, place, value)
        return sheet


def loaded_sheet(book: CalamineWorkbook, name: str, *, merged_cells: bool) -> CalamineSheet:
    """Says whether merged cells are needed, since python-calamine will change its default. A packed copy has none."""
    try:
        return book.get_sheet_by_name(name, **{"load_merged_cells": merged_cells})
    except TypeError:  # version 0.11 has no such option, and loads those of xlsx
        return book.get_sheet_by_name(name)


def visible_sheets(book: CalamineWorkbook) -> dict[str, bool]:
    sheets = [sheet for sheet in book.sheets_metadata if sheet.typ == SheetTypeEnum.WorkSheet]
    return {sheet.name: sheet.visible == SheetVisibleEnum.Visible for sheet in sheets}


def parts_in(archive: zipfile.ZipFile) -> dict[str, str]:
    """Returns the members by their names in lowercase, with forward slashes."""
    return {name.lower().replace("\\", "/"): name for name in archive.namelist()}


def _marked_strings(archive: zipfile.ZipFile) -> dict[str, str]:
    """Returns the shared strings that are numbers with raised digits, by their index."""
    part = parts_in(archive).get("xl/sharedstrings.xml")
    found = {}
    if part:
        content = archive.read(part)
        if SUPERSCRIPT in content:
            items = (it for _, it in ElementTree.iterparse(io.BytesIO(content)) if it.tag.rpartition("}")[2] == "si")
            for index, item in enumerate(items):
                text = _marked_in(item)
                if text:
                    found[str(index)] = text
                item.clear()
    return found


def _marked_in(text: ElementTree.Element | None) -> str | None:
    if text is None or len(text) < 2:
        return None
    runs = [text, *text.iterfind("{*}r")]
    raised = "{*}rPr/{*}vertAlign[@val='superscript']"
    return marked_number([(run.findtext("{*}t", ""), run.find(raised) is not None) for run in runs])


def _part_of(archive: zipfile.ZipFile, sheet: str) -> str | None:
    parts = parts_in(archive)
    if BOOK not in parts or LINKS not in parts:
        return None
    book, links = (ElementTree.fromstring(archive.read(parts[member])) for member in (BOOK, LINKS))
    entries = (node for node in book.iterfind(".//{*}sheet") if node.get("name") == sheet)
    ids = [value for entry in entries for key, value in entry.items() if key.endswith("}id")]
    target = next((link.get("Target", "") for link in links if link.get("Id") in ids), "")
    return parts.get("xl/" + target.lower().removeprefix("/").removeprefix("xl/"))


def _scan(file: IO[bytes]) -> tuple[bool, bool]:
    """Returns whether a sheet's cells fill much of its extent, and if it may have formulas, errors or superscripts.

    The extent that the sheet states is not used, since some programs write a wrong one.
    """
    filled = 0
    referenced = 0
    rows = 0
    columns = 0
    has_extras = False
    end = b""
    while chunk := file.read(1 << 20):
        text, _, end = (end + chunk).rpartition(b"row>")
        letters = re.findall(rb"""r=["']([A-Za-z]+)\d""", text)
        numbers = re.findall(rb"""r=["'](\d+)["']""", text) or re.findall(rb"""r=["'][A-Za-z]+(\d+)""", text)
        columns = max([columns, *(column_of(each.decode()) for each in {*letters})])
        rows = max([rows, *map(int, numbers)])
        referenced += len(letters)
        filled += (text.count(b"v>") + text.count(b"is>")) // 2
        has_extras = has_extras or any(sign in text for sign in (*FORMULA_SIGNS, SUPERSCRIPT))
        end = end[-(1 << 24) :]  # rows without cells have no end tag
    return referenced >= filled and rows * columns <= max(SMALL_EXTENT, EXTENT_TO_FILLED * filled), has_extras


def _cells(file: IO[bytes], merged: list[tuple[int, int, range]]) -> Iterator[tuple[int, int, ElementTree.Element]]:
    """Yields the cells with any content, and adds to ``merged``. A row or cell without a reference follows the last."""
    number = 0
    for _, element in ElementTree.iterparse(file):
        element.tag = element.tag.rpartition("}")[2]
        if element.tag == "row":
            number = int(element.get("r", number + 1))
            column = 0
            for cell in element:
                reference = cell.attrib.pop("r", "")
                column = column_of(reference) or column + 1
                if len(cell) and cell.tag == "c":
                    yield int(reference[len(reference.rstrip("0123456789")) :] or number) - 1, column - 1, cell
            element.clear()
        elif element.tag == "mergeCell" and (found := AREA.fullmatch(element.get("ref", ""))):
            merged.append((int(found[2]) - 1, int(found[4]) - 1, range(column_of(found[1]) - 1, column_of(found[3]))))


def _see_formula(sheet: Sheet, number: int, place: int, cell: ElementTree.Element) -> None:
    kind = cell.get("t", "n")
    value = cell.findtext("v")
    formula = cell.find("f")
    places = range(place, place + 1)
    if formula is not None:
        sheet.see_formula(number, place, formula.text or "")
        if formula.get("t") == "array":  # only its first cell has the formula
            places = range(place, column_of(formula.get("ref", "").replace("$", "").rpartition(":")[2])) or places
        if value == "0" and kind != "b":
            sheet.zeros += [(number, each) for each in places]
        elif value and sheet.aggregates[-1:] != [(number, place)]:
            sheet.calculated.update(places)
    if kind == "e" or (kind == "n" and not value and formula is not None):
        sheet.errors += [(number, place, value)] if value else [(number, each, NO_RESULT) for each in places]


def _xml_of(element: ElementTree.Element) -> str:
    """Returns a cell with its style, type and value. `ElementTree.tostring` is slow for so many small elements."""
    start = element.tag
    for name, value in element.items():
        if name in ("s", "t") or name.endswith("}space"):
            start += f' {name if len(name) == 1 else "xml:space"}="{escape(value)}"'
    content = "".join(map(_xml_of, element)) or escape(element.text or "", quote=False).replace("\r", "&#13;")
    return f"<{start}>{content}</{element.tag}>"
