"""What a silo's administrator is shown of a table: how it is read, what each column holds, and the first rows."""

import datetime
import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
import pyarrow as pa

from umbel.tables.cells.missing import MISSING_KEYS
from umbel.tables.columns import DeclaredColumn, Label, tidy
from umbel.tables.converter import Converter, Values
from umbel.tables.dates import date_text
from umbel.tables.decimal_marks import DecimalMarks
from umbel.tables.errors import TableError
from umbel.tables.instants import describe_missing_zone, describe_zone, is_instant
from umbel.tables.notation import plain, python_values
from umbel.tables.parts import check_subfolders, describe_unread
from umbel.tables.reading import reading
from umbel.tables.settings import TableSettings
from umbel.tables.source import Block, Cells, is_numeral
from umbel.tables.table import Table, file_at, marks_of, source_of
from umbel.tables.totals import TotalsRowCheck

MOST_TEXTS = 8  # distinct ones that are shown of a column


@dataclass
class ColumnOverview:
    """What ``umbel table`` shows of one column.

    Attributes:
        has_only_dates: Whether the file stores all ``texts`` as dates or timestamps.
        fault: Why a column that starts with numbers cannot be read as numbers.
        first: The first cells, as they are read.
    """

    name: str
    levels: Sequence[Label] | None = None
    date: bool = False
    missing: int = 0
    low: float = math.inf
    high: float = -math.inf
    counts: dict[str, int] = field(default_factory=dict)
    texts: dict[str, None] | None = None
    has_only_dates: bool = True
    fault: str = ""
    first: list[str] = field(default_factory=list)

    def add_values(self, values: Values, shown: int) -> None:
        present = values[~np.isnan(values)]
        self.missing += len(values) - len(present)
        self.low = present.min(initial=self.low)
        self.high = present.max(initial=self.high)
        for index, level in enumerate(self.levels or ()):
            self.counts[str(level)] = self.counts.get(str(level), 0) + int(np.count_nonzero(present == index))
        for value in values[: shown - len(self.first)]:
            self.first.append("" if np.isnan(value) else self._text(value))

    def _text(self, value: float) -> str:
        return str(self.levels[int(value)]) if self.levels else date_text(value) if self.date else f"{value:.15g}"

    def add_texts(self, block: Block, name: str, shown: int) -> None:
        self.has_only_dates &= _are_dates(block.cells[name])
        stripped = _as_texts(block.cells[name])
        present = [text for text in stripped if text.casefold() not in MISSING_KEYS]
        self.missing += len(stripped) - len(present)
        self.texts = dict.fromkeys([*{**(self.texts or {}), **dict.fromkeys(present)}][: MOST_TEXTS + 1])
        self.first += [
            "" if text.casefold() in MISSING_KEYS else tidy(text) for text in stripped[: shown - len(self.first)]
        ]

    @property
    def content(self) -> str:
        if self.texts is not None:
            more = ", …" if len(self.texts) > MOST_TEXTS else ""
            kind = "dates" if self.has_only_dates else "text"
            return f"{kind}: {', '.join(tidy(text)[:30] for text in sorted([*self.texts][:MOST_TEXTS]))}{more}"
        if self.levels:
            return f"levels: {', '.join(f'{level} ({count:,})' for level, count in self.counts.items())}"
        if self.low > self.high:
            return "no values"
        return f"{'dates' if self.date else 'numbers'} from {self._text(self.low)} to {self._text(self.high)}"


@dataclass(frozen=True)
class TableOverview:
    """What `umbel table` shows of a table: how it is read, its number of rows, and its columns."""

    facts: dict[str, str]
    rows: int
    columns: Sequence[ColumnOverview]

    @classmethod
    def of_table(cls, table: Table, shown: int) -> TableOverview:
        """Summarizes the columns as a job declares them."""
        summaries = [ColumnOverview(name, column.levels, column.date) for name, column in table.columns.items()]
        for batch in table.batches():
            for summary in summaries:
                summary.add_values(batch[summary.name], shown)
        return cls(table.facts, table.rows, summaries)

    @classmethod
    def of_file(cls, path: Path, settings: TableSettings, shown: int) -> TableOverview:
        """Summarizes the columns that the site offers, each as numbers if possible.

        Raises:
            TableError: The file cannot be read as a table.
        """
        with reading(path):
            given = path
            path = file_at(given, settings)
            check_subfolders(given, path)
            unread = describe_unread(given, path, settings)
        with reading(path):
            local = {name: settings.local_name(DeclaredColumn(name, name)) for name in settings.columns or ()}
            source = source_of(path, list(dict.fromkeys(local.values())), settings)
            local = local or {name: name for name in source.header if name}
            if 2 * sum(map(is_numeral, local)) > len(local):
                raise TableError(
                    "ColumnMissing", "the first row contains numbers, and does not look like a header; set `names`"
                )
            marks = marks_of(path, source, settings)
            texts = _find_text_columns(source.blocks(), local, marks)
            summaries = [ColumnOverview(name, fault=texts.get(name, "")) for name in local]
            rows = 0
            totals = TotalsRowCheck()
            for block in source.blocks():
                rows += len(block.rows)
                for summary in summaries:
                    if summary.name in texts:
                        summary.add_texts(block, local[summary.name], shown)
                    else:
                        summary.add_values(_read_as_numbers(block, local[summary.name], marks, totals), shown)
            if not settings.all_records:
                totals.check()
        instants = [summary.name for summary in summaries if any(map(is_instant, summary.texts or ()))]
        zone = describe_zone(settings.time_zone) or describe_missing_zone(instants)
        return cls(source.facts | settings.facts | zone | marks.facts | unread, rows, summaries)


def _as_texts(cells: Cells) -> list[str]:
    values = cells if isinstance(cells, list) else python_values(plain(cells))
    return ["" if value is None else str(value).strip() for value in values]


def _are_dates(cells: Cells) -> bool:
    """Whether the file stores these cells as dates or timestamps, unless they are empty."""
    if isinstance(cells, list):
        return all(isinstance(cell, datetime.date) or cell in (None, "") for cell in cells)
    return bool(pa.types.is_date(cells.type) or pa.types.is_timestamp(cells.type) or cells.null_count == len(cells))


def _read_as_numbers(block: Block, name: str, marks: DecimalMarks, totals: TotalsRowCheck | None = None) -> Values:
    return Converter(DeclaredColumn(name, name), lambda cells: marks.of(name, cells), totals)(
        block.cells[name], block.rows
    )


def _find_text_columns(blocks: Iterable[Block], local: dict[str, str], marks: DecimalMarks) -> dict[str, str]:
    """Returns the columns that are not all numbers, each with its fault if it has numbers too."""
    text_columns: dict[str, str] = {}
    for block in blocks:
        for name in local.keys() - text_columns.keys():
            try:
                _read_as_numbers(block, local[name], marks)
            except TableError as error:
                has_numbers = any(map(is_numeral, _as_texts(block.cells[local[name]][:100])))
                text_columns[name] = error.text if has_numbers else ""
    return text_columns
