"""Loads ods sheets from their XML. calamine would expand the runs of empty cells, and hide the errors of formulas."""

import datetime
import itertools
import re
import zipfile
from collections.abc import Iterator
from typing import Any
from xml.etree import ElementTree

from umbel.tables.errors import HIDDEN_ZERO, NO_RESULT
from umbel.tables.sheets.sheet import Sheet
from umbel.tables.sheets.superscripts import marked_number

OFFICE, STYLE, TABLE, TEXT = (
    f"{{urn:oasis:names:tc:opendocument:xmlns:{name}:1.0}}" for name in ("office", "style", "table", "text")
)
CALC_TYPE = "{urn:org:documentfoundation:names:experimental:calc:xmlns:calcext:1.0}value-type"
ROW = f"{TABLE}table-row"
SHEET = f"{TABLE}table"
NAMED_STYLE = f"{STYLE}style"
VALUE = f"{OFFICE}value"
FORMULA = f"{TABLE}formula"
REPEATED = f"{TABLE}number-columns-repeated"
SPANNED = f"{TABLE}number-rows-spanned"
SHOWN_ERROR = re.compile(r"#[A-Z/0]{3,}[!?]|#N/A|#NV")
TRUTHS = {"true": True, "false": False, "1": True, "0": False, "": False}  # PHP writes false as an empty text
POSITION = f"{STYLE}text-position"
RAISED = re.compile("super|[1-9]")  # the word, or a percentage above the baseline
CONTENT = "content.xml"


class OdsLoader:
    """An ods workbook. Its sheets share one XML document, so all are loaded at once."""

    def __init__(self, archive: zipfile.ZipFile) -> None:
        self.visible: dict[str, bool] = {}
        self._sheets: dict[str, Sheet] = {}
        sheet = Sheet()
        number = 0
        hidden = set()
        raised: set[str] = set()  # the names of such styles
        with archive.open(CONTENT) as file:
            for _, element in ElementTree.iterparse(file):
                if element.tag == ROW:
                    first = number
                    number = number + int(element.get(f"{TABLE}number-rows-repeated", 1))
                    _add_row(sheet, range(first, number), element, raised)
                    element.clear()
                elif element.tag == SHEET:
                    name = element.get(f"{TABLE}name", "")
                    self._sheets[name] = sheet
                    self.visible[name] = element.get(f"{TABLE}style-name") not in hidden
                    sheet = Sheet()
                    number = 0
                elif element.tag == NAMED_STYLE and any(part.get(f"{TABLE}display") == "false" for part in element):
                    hidden.add(element.get(f"{STYLE}name"))
                elif element.tag == NAMED_STYLE and any(RAISED.match(part.get(POSITION, "")) for part in element):
                    raised.add(element.get(f"{STYLE}name", ""))

    def load(self, name: str) -> Sheet:
        return self._sheets[name]


def _add_row(sheet: Sheet, numbers: range, row: ElementTree.Element, raised: set[str]) -> None:
    end = 0
    for cell in row:
        start = end
        end = end + int(cell.get(REPEATED, 1))
        value = _value_of(cell)
        formula = cell.get(FORMULA)
        if raised and isinstance(value, str):
            value = marked_number([run for part in cell.findall(f"{TEXT}p") for run in _runs(part, raised)]) or value
        error = _error_of(cell) if formula or cell.get(CALC_TYPE) == "error" else None
        span = int(cell.get(SPANNED, 1))
        if span > 1:
            top = numbers.start
            across = int(cell.get(f"{TABLE}number-columns-spanned", 1))
            sheet.merged += [(top, top + span - 1, range(place, place + across)) for place in range(start, end)]
        if value == "" and not error:
            continue
        for number, place in itertools.product(numbers, range(start, end)):
            if error:
                sheet.put_error(number, place, error)
            else:
                sheet.put(number, place, value)
            if formula:
                sheet.see_formula(number, place, formula.partition("=")[2])


def _value_of(cell: ElementTree.Element) -> Any:
    number = cell.get(VALUE)
    if number:
        return float(number)
    truth = cell.get(f"{OFFICE}boolean-value")
    if truth is not None:
        return TRUTHS.get(truth.lower(), truth)
    date = cell.get(f"{OFFICE}date-value")
    if date:
        try:
            return (datetime.datetime if "T" in date else datetime.date).fromisoformat(date)
        except ValueError:
            return date
    time = cell.get(f"{OFFICE}time-value")
    if time:
        found = re.fullmatch(r"PT([01]\d|2[0-3])H([0-5]\d)M([0-5]\d(?:\.\d+)?)S", time)
        return datetime.time.fromisoformat(":".join(found.groups())) if found else time
    return cell.get(f"{OFFICE}string-value") or _shown(cell)


def _error_of(cell: ElementTree.Element) -> str | None:
    """Returns a formula's error. Some programs store it as the number 0, and only display the error."""
    shown = _shown(cell)
    if SHOWN_ERROR.fullmatch(shown):
        return shown
    if cell.get(CALC_TYPE) == "error" or re.fullmatch(r"Err:\d+", shown):
        return "#VALUE!"
    if cell.get(VALUE) == "0" and not shown and cell.find(f"{TEXT}p") is not None:
        return HIDDEN_ZERO  # the lookup of an empty cell, or a real 0 that its format hides
    return None if len(cell) or cell.get(f"{OFFICE}value-type") else NO_RESULT


def _shown(cell: ElementTree.Element) -> str:
    """Returns a cell's paragraphs, without those of its comment."""
    return "\n".join(_text_of(part) for part in cell if part.tag == f"{TEXT}p")


def _runs(paragraph: ElementTree.Element, raised: set[str]) -> Iterator[tuple[str, bool]]:
    yield paragraph.text or "", False
    for part in paragraph:
        yield _text_of(part), part.get(f"{TEXT}style-name") in raised
        yield part.tail or "", False


def _text_of(element: ElementTree.Element) -> str:
    if element.tag == f"{TEXT}s":
        return " " * int(element.get(f"{TEXT}c", 1))
    return (element.text or "") + "".join(_text_of(part) + (part.tail or "") for part in element)
