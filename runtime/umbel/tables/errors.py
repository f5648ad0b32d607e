"""The faults of a table. The text may name a row and a value, and stays in the silo; the hub gets the reason."""

from collections.abc import Sequence
from typing import Literal

from umbel.common.contracts.failure_report import DATA
from umbel.sdk.questions import Refusal

Reason = Literal[
    "ColumnMissing",
    "ColumnNotOffered",
    "NotANumber",
    "NotADate",
    "AmbiguousDate",
    "TimeZoneMissing",
    "NotComputable",
    "UnknownLevel",
    "TableAmbiguous",
    "TableUnreadable",
    "TableChanged",
    "TableTooLarge",
    "TreesNotAllowed",
    "RulesNotAllowed",
    "PersonMissing",
]
HIDDEN_ZERO = "=… (0)"  # stands for a formula that stores 0 and displays nothing
NO_RESULT = "=…"  # stands for a workbook's formula that was never calculated


class TableError(Refusal):
    """A problem with a silo's table.

    Args:
        text: The full message, which stays in the silo.
        detail: Goes to the hub with the reason, so it may hold only what the job itself says, such as its column names.
        columns: The columns that cannot be read, by the job's names for them in the file. For NotComputable, the
            computed column. They are the default for ``detail``.
        remedy: The end of the message, if a caller has to give other advice.

    Attributes:
        fault: The message without ``remedy``.
        further: The messages for other bad values in the same column.
    """

    failure = DATA

    def __init__(
        self, reason: Reason, text: str, detail: str = "", *, columns: Sequence[str] = (), remedy: str = ""
    ) -> None:
        super().__init__(reason, detail or ", ".join(columns), f"{text}; {remedy}" if remedy else text)
        self.fault = text
        self.columns = columns
        self.further: Sequence[str] = ()


class AbsentColumns(TableError):
    """The error for columns that the file lacks. ``names`` are the names that were looked for in the file."""

    def __init__(self, names: Sequence[str], text: str) -> None:
        super().__init__("ColumnMissing", text)
        self.names = names


def quoted(cell: object) -> str:
    """Returns a cell as a message shows it: short, on one line, and without control characters."""
    if isinstance(cell, float):
        return f"{cell:.15g}"
    text = str(cell)
    return repr(text if len(text) <= 40 else text[:40] + "…")


def not_a_record(number: int, fault: str) -> TableError:
    """Returns the error for a row that seems to be a summary or a note. ``fault`` continues `row 7 …`."""
    remedy = "remove all such rows, or set `lastRow` to the last record's row if no record follows"
    return TableError("TableAmbiguous", f"row {number} {fault}; {remedy}. If it is a record, set `allRecords: true`")
