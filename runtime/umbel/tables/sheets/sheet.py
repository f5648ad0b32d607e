"""A loaded sheet, whatever its format. Rows and columns are counted from 0."""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

AGGREGATE = re.compile(
    r"(?:ROUND\(|IFERROR\()*(?:_XLFN\.)?"
    r"(?:SUM|AVERAGE|GEOMEAN|MEDIAN|MODE|MIN|MAX|COUNT|STDEV|VAR|QUARTILE|PERCENTILE|SUBTOTAL|AGGREGATE)[A-Z.]*"
    r"\((?:\d+[,;])*(?:\[\.)?([A-Z]+)(\d+):\.?\1(\d+)\]?(?:[,;][^()]*)?\)(?:[,;][^()]*\))*"
)
TABLE_TOTAL = re.compile(r"SUBTOTAL\(\d+,\w*\[[^\[\]]+\]\)")  # in the total row of an Excel table
MAX_WIDTH = 2**16  # four times Excel's. A damaged file can name any column, and a header is read cell by cell.


class SparseRow(Sequence[Any]):
    """A row of ``width`` cells that stores only the filled ones, by their column."""

    __slots__ = ("cells", "width")

    def __init__(self, cells: dict[int, Any], width: int) -> None:
        self.cells = cells
        self.width = width

    def __len__(self) -> int:
        return self.width

    def __getitem__(self, index: Any) -> Any:
        place = range(self.width)[index]
        return [self.cells.get(each, "") for each in place] if isinstance(place, range) else self.cells.get(place, "")


def stored_places(row: Sequence[Any]) -> Sequence[int]:
    """Returns the columns in which a row can have a value, in order."""
    return sorted(place for place in row.cells if place < row.width) if type(row) is SparseRow else range(len(row))


@dataclass
class Sheet:
    """The cells of one sheet.

    Attributes:
        rows: The rows by index. Empty rows may be absent, and a row that is a dict omits its empty cells.
        errors: The row, column and text of each formula that failed.
        merged: The first row, last row and columns of each merged range.
        formulas: For each row, a bit mask of the columns that hold a formula.
        aggregates: The cells that summarize their column.
        zeros: The formula cells whose stored result is 0.
        calculated: The columns in which a formula has another result.
    """

    rows: dict[int, list[Any] | dict[int, Any]] = field(default_factory=dict)
    width: int = 0
    errors: list[tuple[int, int, str]] = field(default_factory=list)
    merged: list[tuple[int, int, range]] = field(default_factory=list)
    formulas: Counter[int] = field(default_factory=Counter)
    aggregates: list[tuple[int, int]] = field(default_factory=list)
    zeros: list[tuple[int, int]] = field(default_factory=list)
    calculated: set[int] = field(default_factory=set)

    def put(self, number: int, place: int, value: Any) -> None:
        self.rows.setdefault(number, {})[place] = value
        if place >= self.width:
            _check_column(place)
            self.width = place + 1

    def put_error(self, number: int, place: int, text: str) -> None:
        self.put(number, place, value="")
        self.errors.append((number, place, text))

    def see_formula(self, number: int, place: int, formula: str) -> None:
        _check_column(place)
        self.formulas[number] |= 1 << place
        formula = formula.upper().replace("$", "").replace(" ", "").lstrip("+")
        match = AGGREGATE.fullmatch(formula)
        if (match and column_of(match[1]) == place + 1) or TABLE_TOTAL.fullmatch(formula):
            self.aggregates.append((number, place))

    def row(self, number: int, width: int) -> Sequence[Any]:
        """Returns the first ``width`` cells of a row. An empty cell is an empty string."""
        cells = self.rows.get(number, {})
        if isinstance(cells, list):
            return cells[:width]
        return [cells.get(place, "") for place in range(width)] if width <= 8 * len(cells) else SparseRow(cells, width)

    def typed(self, number: int, width: int) -> list[int]:
        """Returns those of the first ``width`` columns in which a row has a value that is not from a formula."""
        row = self.row(number, width)
        formulas = self.formulas[number]
        return [place for place in stored_places(row) if str(row[place]).strip() and not formulas >> place & 1]

    def values(self, number: int) -> list[Any]:
        """Returns the filled cells of a row."""
        cells = self.rows.get(number, {})
        return [cell for cell in (cells if isinstance(cells, list) else cells.values()) if cell != ""]


def _check_column(place: int) -> None:
    if place >= MAX_WIDTH:
        raise ValueError(f"a cell is in column {place + 1}, which no sheet has")


class SheetLoader(Protocol):
    """An open workbook. ``visible`` says for the name of each worksheet whether it is shown."""

    visible: dict[str, bool]

    def load(self, name: str) -> Sheet: ...


def column_of(reference: str) -> int:
    """Returns 28 for `AB7`, and 0 for an empty reference."""
    column = 0
    for letter in reference.rstrip("0123456789").upper():
        column = 26 * column + ord(letter) - ord("A") + 1
    return column
