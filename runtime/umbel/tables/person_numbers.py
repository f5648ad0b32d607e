"""Numbers the persons of a table, so that an analysis can count them without ever holding their identifiers."""

from collections.abc import Sequence
from typing import Any

import numpy as np

from umbel.tables.cells.missing import MISSING_KEYS
from umbel.tables.columns import tidy
from umbel.tables.converter import Values, distinct_cells
from umbel.tables.errors import TableError
from umbel.tables.source import Cells

PERSON = ""  # the key of the persons' numbers in a batch; no declared column can have this name


class PersonNumbers:
    """Numbers person identifiers from 0, in order of first occurrence.

    Args:
        column: The identifier column's name in the file.
    """

    def __init__(self, column: str) -> None:
        self._column = column
        self._numbers: dict[str, int] = {}

    def __len__(self) -> int:
        return len(self._numbers)

    def __call__(self, cells: Cells, rows: Sequence[int]) -> Values:
        """Returns each row's person number.

        Raises:
            TableError: A row has no identifier.
        """
        distinct, indices = distinct_cells(cells)
        numbers = np.empty(len(distinct))
        for index, cell in enumerate(distinct):
            text = _identifier(cell)
            if text.casefold() in MISSING_KEYS:
                place = f"row {rows[int(np.argmax(indices == index))]}, column {self._column}"
                fault = "the person's identifier is missing; fill it in, or remove the row"
                raise TableError("PersonMissing", f"{place}: {fault}")
            numbers[index] = self._numbers.setdefault(text, len(self._numbers))
        return numbers.take(indices)


def _identifier(cell: Any) -> str:
    """Normalizes a person identifier to text.

    A workbook can have the same identifier as the number 12.0 in one row, and as the text 12 in another.
    """
    if isinstance(cell, float) and cell.is_integer():
        return str(int(cell))
    return "" if cell is None else tidy(str(cell))
