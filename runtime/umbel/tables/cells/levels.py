"""Reads the cells of a column that has levels."""

import math

from umbel.tables.cells.faults import BadCell, explain_bad_number
from umbel.tables.cells.missing import MISSING_KEYS, MissingCodes, number_of
from umbel.tables.columns import DeclaredColumn, Label, tidy
from umbel.tables.errors import quoted
from umbel.tables.notation import TRUTH, Notation, readings

YES_NO = {**TRUTH, "yes": 1.0, "no": 0.0}


class LevelReader:
    """Matches cells with one column's levels. ``listed_in`` is the field that has the levels, for messages.

    Attributes:
        indices: The index of each level, by its exact spelling.
    """

    def __init__(self, column: DeclaredColumn, missing: MissingCodes, listed_in: str) -> None:
        self._column = column
        self._missing = missing
        self._listed_in = listed_in
        self.indices: dict[str, int] = {}
        self._similar: dict[str | float, set[int]] = {}
        for index, level in enumerate(column.declared):
            self.indices[tidy(str(level))] = index
            self._similar.setdefault(tidy(str(level)).casefold(), set()).add(index)
            number = number_of(level)
            if number is not None:
                self._similar.setdefault(number, set()).add(index)
        self._words = YES_NO if any(isinstance(level, bool) for level in column.declared) else TRUTH

    def read_number(self, text: str, number: float) -> float:
        """Returns the index of the level, or NaN, for a cell that the file stores as a number."""
        return self._level(text, {number})

    def read_text(self, text: str, notation: Notation) -> float:
        """Returns the index of the level, or NaN, for any other cell."""
        level = self._level(text, self._candidates(text, notation))
        if level < len(self._column.declared):
            self._check_code(text, self._column.declared[int(level)])
        return level

    def _candidates(self, text: str, notation: Notation) -> set[float]:
        number = self._words.get(text.casefold(), notation.number(text))
        if number is not None:
            return {number}
        found = readings(text)
        if len(found) == 2 and (mark := notation.unconfirmed):  # the cell must get the level that this mark gives
            rival = found["," if mark == "." else "."]
            is_level = self._column.other and rival in self._similar and text not in self.indices
            if is_level or rival in self._missing.numbers:
                raise explain_bad_number(text, notation)
        return {*found.values()}

    def _level(self, text: str, numbers: set[float]) -> float:
        if text in self.indices and not numbers.intersection(self._missing.numbers):
            return self.indices[text]
        if numbers.intersection(self._missing.numbers):
            return math.nan
        forms: list[str | float] = [text.casefold(), *numbers]
        matches = {index for form in forms for index in self._similar.get(form, ())}
        if len(matches) == 1:
            return matches.pop()
        if matches:
            levels = " or ".join(quoted(self._column.declared[index]) for index in sorted(matches))
            raise BadCell("TableAmbiguous", f"could be the level {levels}; spell it as in the job")
        if text.casefold() in MISSING_KEYS:
            return math.nan
        if self._column.other:
            return len(self._column.declared)
        levels = ", ".join(map(str, self._column.declared))
        raise BadCell(
            "UnknownLevel",
            f"is not one of the {self._listed_in} {levels}; correct it, or list it in `{self._listed_in}`",
        )

    def _check_code(self, text: str, level: Label) -> None:
        """Refuses a cell that equals a quoted level only as a number, like 250.10 for the code 250.1.

        An added `.0` and dropped leading zeros are accepted, because spreadsheets cause them.
        """
        if not isinstance(level, str) or not readings(text):
            return
        code = tidy(level)
        if not readings(code):
            return
        spellings = {code, f"{code}.0", code if self._column.other else code.lstrip("0") or "0"}
        if text != code and text.replace(",", ".").casefold() not in {spelling.casefold() for spelling in spellings}:
            remedy = f"list it in `{self._listed_in}` too"
            if self._listed_in == "levels":
                remedy += ", or write the level without quotes if they are the same"
            raise BadCell("TableAmbiguous", f"equals the level {quoted(level)} only as a number; {remedy}")
