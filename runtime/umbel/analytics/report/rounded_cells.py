"""Cells of a table that show rounded estimates, and what the table says about their rounding.

A cell has one number for each estimate. It also knows how far that number can be from the exact one, through the
rounding of the result and of the printed digits together. A note gives the largest such error of each kind of estimate,
and an export gives that of each cell.
"""

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from umbel.analytics.report.digits import max_distance, place_of, trim_zeros, upper_bound


@dataclass(frozen=True, slots=True)
class RoundedCell:
    """The text of a cell, and how far its estimates can be from the exact ones, in their own unit.

    The other fields say how the note words that. ``kind="a mean", subject="for age"`` gives "a mean by up to 0.2 for
    age". The note divides the error by ``scale``, and puts ``unit`` after it. It leaves out a cell without a kind.
    """

    text: str
    max_error: float
    kind: str = ""
    subject: str = ""
    unit: str = ""
    scale: float = 1

    def __str__(self) -> str:
        return self.text


Cell = str | RoundedCell


def percent_cell(share: float, max_error: float) -> RoundedCell:
    """Writes a whole percentage. A share that is not 0 or 1 does not read as none or all."""
    percent = round(100 * share)
    text = f"{percent}%"
    if 0 < share < 1:
        text = {0: "<1%", 100: ">99%"}.get(percent, text)
    low = 100 * max(0, share - max_error)
    high = 100 * min(1, share + max_error)
    return RoundedCell(text, max_distance(percent, place=0, low=low, high=high), "a percentage", unit=" points")


def describe_rounding(cells: Iterable[Cell]) -> Iterator[str]:
    """Yields the note that says how far rounding can have moved the estimates, unless it has moved none."""
    worst: dict[str, dict[str, RoundedCell]] = {}  # by kind and subject
    for cell in cells:
        if isinstance(cell, RoundedCell) and cell.kind and cell.max_error:
            by_subject = worst.setdefault(cell.kind, {})
            by_subject[cell.subject] = max(by_subject.get(cell.subject, cell), cell, key=_scaled_error)
    clauses = []
    for kind, by_subject in worst.items():
        amounts = ", ".join(map(_write_amount, by_subject.values()))
        clauses.append(f"{kind} by up to {amounts}")
    if clauses:
        yield f"Rounding can have moved {'; '.join(clauses)}."


def max_error_columns(head: Sequence[str], rows: Sequence[Sequence[Cell]]) -> list[list[str]]:
    """Returns a column of errors, with its heading first, for each column of the table that has rounded cells."""
    columns = []
    for index, heading in enumerate(head):
        cells = [row[index] for row in rows]
        errors = [_write_error(cell.max_error) if isinstance(cell, RoundedCell) else "" for cell in cells]
        if any(errors):
            columns.append([f"max. rounding error of {heading}", *errors])
    return columns


def _scaled_error(cell: RoundedCell) -> float:
    return cell.max_error / cell.scale


def _write_amount(cell: RoundedCell) -> str:
    error = _scaled_error(cell)
    amount = "any amount" if math.isinf(error) else _write_error(error) + cell.unit
    return f"{amount} {cell.subject}".rstrip()


def _write_error(error: float) -> str:
    """Writes two digits, rounded up so that it remains a bound."""
    if not 0 < error < math.inf:
        return f"{error:g}"
    return trim_zeros(upper_bound(error, place_of(error) - 1)).replace(",", "")
