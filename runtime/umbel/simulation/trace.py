"""Reads a trace: a CSV file with one row for each measured device.

The column ``seconds`` says how long a training takes. The column ``mbit``, the speed of the connection, is optional.
Other columns are ignored, and the simulation names those that hold numbers.
"""

import csv
import io
import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from umbel.errors import UmbelError
from umbel.manifest.errors import shown

MAX_BYTES = 64 << 20  # a few million devices
SECONDS = "seconds"
MBIT = "mbit"
MBIT_TITLES = ("mbit/s", "mbits", "mbps")
DELIMITERS = ",;\t|"
SUMMARIES = ("total", "sum", "grand total")  # that spreadsheets add below a table
AMBIGUOUS = re.compile(r"[1-9]\d{0,2},\d{3}")  # 1,500 may be 1.5 or 1500

Row = tuple[int, list[str]]  # the number of a line, and its cells


class TraceError(UmbelError, ValueError):
    """The error for a trace that cannot be used. Its arguments are the fault and the remedy."""


@dataclass(frozen=True)
class Trace:
    """The measured devices in the file that ``device.trace`` names.

    Attributes:
        seconds: The training time of each device.
        mbit: The speed of each device's connection. It is empty if the file has no such column.
        ignored: The titles of other columns with numbers.
    """

    seconds: Sequence[float]
    mbit: Sequence[float]
    ignored: Sequence[str] = field(default=(), compare=False)

    def text(self) -> str:
        """Returns a CSV file that `read` makes the same trace of."""
        columns = [
            (name, *map(repr, values)) for name, values in ((SECONDS, self.seconds), (MBIT, self.mbit)) if values
        ]
        return "".join(",".join(row) + "\n" for row in zip(*columns, strict=True))


def read(path: Path) -> Trace:
    """Parses and validates a CSV file of device measurements.

    Raises:
        TraceError: The file is unreadable or invalid.
    """
    try:
        titles, rows = _parse_table(_read_text(path))
    except OSError as error:
        raise TraceError(f"cannot be read ({error.strerror})", "name a CSV file") from None
    except csv.Error as error:
        raise TraceError(f"is not CSV ({error})", "save it as CSV") from None
    if not rows:
        raise TraceError("has no devices", "add one row per device")
    for line, cells in rows:
        if any(cells[len(titles) :]):
            raise TraceError(f"line {line} has more cells than the header", "use a decimal point in numbers, like 1.5")
        if cells[0].lower().rstrip(":") in SUMMARIES:
            raise TraceError(f"line {line} is a {cells[0]!r} and not a device", "remove the line")
    if MBIT not in titles:
        titles = [MBIT if title in MBIT_TITLES else title for title in titles]
    seconds, mbit = (tuple(_parse_column(rows, titles, name)) if name in titles else () for name in (SECONDS, MBIT))
    numeric = (title for title, cell in zip(titles, rows[0][1], strict=False) if title and cell[:1].isdigit())
    return Trace(seconds, mbit, tuple(title for title in numeric if title not in (SECONDS, MBIT)))


def _read_text(path: Path) -> str:
    with path.open("rb") as file:
        data = file.read(MAX_BYTES + 1)
    if len(data) > MAX_BYTES:
        raise TraceError(f"is larger than {MAX_BYTES >> 20} MiB", "use a random sample of its devices")
    return data.decode("utf-8-sig", errors="replace")  # only numbers are used, and a damaged number is refused


def _parse_table(text: str) -> tuple[list[str], list[Row]]:
    """Returns the header and the rows below it. Empty rows, and a title above the header, are left out."""
    for delimiter in DELIMITERS:
        reader = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter, skipinitialspace=True)
        rows = ((reader.line_num, [cell.strip() for cell in cells]) for cells in reader)
        for _, cells in rows:
            titles = [cell.lower() for cell in cells]
            if SECONDS in titles:
                return titles, [row for row in rows if any(row[1])]
    raise TraceError(
        f"has no column {SECONDS}", f"add a header line like {SECONDS},{MBIT}, and save it as CSV in UTF-8"
    )


def _parse_column(rows: Sequence[Row], titles: list[str], name: str) -> Iterator[float]:
    if titles.count(name) > 1:
        raise TraceError(f"has two columns {name}", "rename one of them")
    place = titles.index(name)
    has_decimal_commas = any("," in cell for _, cells in rows for cell in cells[place : place + 1])
    for line, cells in rows:
        if place >= len(cells) or not cells[place]:
            raise TraceError(f"line {line} has no {name}", "add the value, or remove the line")
        cell = cells[place].replace(".", ",") if has_decimal_commas else cells[place]  # then 1.500 is ambiguous too
        yield _parse_number(cell, f"line {line}: {name} {shown(cells[place])}")


def _parse_number(cell: str, where: str) -> float:
    if AMBIGUOUS.fullmatch(cell):
        raise TraceError(f"{where} is ambiguous", f"write {cell.replace(',', '.')}0 or {cell.replace(',', '')}")
    try:
        value = float(cell.replace(",", "."))
    except ValueError:
        value = math.nan
    if not 0 < value < math.inf:
        raise TraceError(
            f"{where} is not a positive number", "write it like 1234.5, without thousands separators or a unit"
        )
    return value
