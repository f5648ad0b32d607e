"""Says why a cell cannot be converted, and what to change."""

import re
from collections.abc import Collection

from umbel.errors import UmbelError
from umbel.tables.errors import HIDDEN_ZERO, NO_RESULT, Reason
from umbel.tables.notation import Notation, readings

ERROR = re.compile(r"#[A-Z/0]{3,}[!?]")  # of a spreadsheet, like #DIV/0!


class BadCell(UmbelError):
    """A cell that cannot be converted. The caller, which knows the row, completes the message."""

    def __init__(self, reason: Reason, text: str) -> None:
        super().__init__(text)
        self.reason = reason
        self.text = text


def check_calculated(text: str, levels: Collection[str]) -> None:
    """Refuses a spreadsheet's error or uncalculated formula, even in a column with `other: true`."""
    reason: Reason = "UnknownLevel" if levels else "NotANumber"
    if text == NO_RESULT:
        raise BadCell(reason, "is a formula without a stored result; recalculate it in a spreadsheet, and save")
    if text == HIDDEN_ZERO:
        remedy = 'make it return "" for a missing value, list 0 in `missing`, or use a format that shows zeros'
        raise BadCell(reason, f"is a formula that looks empty but stores 0; {remedy}")
    if ERROR.fullmatch(text) and text not in levels:
        raise BadCell(reason, "is a formula error; correct it, empty the cell, or list it in `missing`")


def explain_bad_number(text: str, notation: Notation) -> BadCell:
    found = readings(text)
    if len(found) == 2:
        return BadCell("TableAmbiguous", f"is {found['.']:.15g} or {found[',']:.15g}; set `decimal` to '.' or ','")
    if found:
        mark = f"the decimal mark is {notation.mark!r}, {notation.proof}"
        return BadCell("TableAmbiguous", f"does not fit: {mark}; use one number format throughout")
    if readings(text.strip("()-")):
        return BadCell("NotANumber", "is not a number; put the minus sign before a negative number")
    return BadCell("NotANumber", "is not a number; correct it, list it in `missing`, or declare `levels`")
