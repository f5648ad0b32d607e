"""Reads a CSV snapshot, which Umbel has written itself. Nothing is detected, so it reads as the Parquet one does.

The file is UTF-8, with commas, doubled quotes and decimal points. Every row below the header is a record.
"""

import contextlib
import csv
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO

import pyarrow as pa
import pyarrow.csv

from umbel.common.contracts.snapshot_types import DATE, NUMBER
from umbel.tables.errors import TableError
from umbel.tables.notation import may_contain, readings
from umbel.tables.settings import TableSettings
from umbel.tables.source import Block, Cells, names_in, positions, up_to

CHUNK = 1 << 22


class SnapshotCsv:
    """The reader of a CSV snapshot. ``types`` has a letter of `snapshot_types` for each column."""

    delimiter: str | None = None  # so that it says nothing about the decimal mark of numbers in a column of text

    def __init__(self, path: Path, types: str, wanted: Sequence[str], settings: TableSettings) -> None:
        self._path = path
        self._types = types
        self._last_row = settings.last_row
        settings.check_last_row(1)
        with path.open("rb") as file:
            self.header = names_in(next(csv.reader([_read_rows(file, 0).decode()])))
        if len(self.header) != len(types):
            raise TableError("TableChanged", "this is not the file that the query has written; take a new snapshot")
        self._places = positions(self.header, wanted)
        self.facts = {"format": "CSV snapshot"}

    def has_dates(self, name: str) -> bool:
        return self._types[self._places[name]] == DATE

    def blocks(self) -> Iterator[Block]:
        return up_to(self._last_row, self._all_blocks())

    def _all_blocks(self) -> Iterator[Block]:
        number = 2
        with self._path.open("rb") as file:
            _read_rows(file, 0)
            while rows := _read_rows(file, CHUNK):
                table = self._split_cells(rows)
                cells: dict[str, Cells] = {}
                for name, place in self._places.items():
                    texts = table[str(place)].combine_chunks()
                    cells[name] = _as_numbers(texts) if self._types[place] == NUMBER else texts
                yield Block(range(number, number + len(table)), cells)
                number += len(table)

    def _split_cells(self, rows: bytes) -> pa.Table:
        """Returns the wanted columns as text, each named by its place."""
        names = [str(place) for place in range(len(self._types))]
        return pyarrow.csv.read_csv(
            pa.BufferReader(rows),
            pyarrow.csv.ReadOptions(column_names=names, use_threads=False, block_size=len(rows) + 1),
            pyarrow.csv.ParseOptions(newlines_in_values=True, ignore_empty_lines=False),
            pyarrow.csv.ConvertOptions(
                column_types=dict.fromkeys(names, pa.string()),
                include_columns=[names[place] for place in {*self._places.values()}],
                null_values=[""],
                strings_can_be_null=True,
            ),
        )


def _read_rows(file: IO[bytes], size: int) -> bytes:
    """Returns the next ``size`` bytes, and the rest of their last row. A row ends at a line's end outside quotes."""
    pieces = [file.read(size) + file.readline()]
    quotes = pieces[0].count(b'"')
    while quotes % 2 and (line := file.readline()):
        pieces.append(line)
        quotes += line.count(b'"')
    return b"".join(pieces)


def _as_numbers(texts: pa.Array) -> Cells:
    has_points = may_contain(texts, b".")
    with contextlib.suppress(pa.ArrowInvalid):
        return texts.cast(pa.float64() if has_points else pa.int64())
    if not has_points:  # such as an identifier with more digits than a float has
        return texts
    # A column of SQLite can have text among its numbers.
    return [readings(text).get(".", text) if text and "," not in text else text or "" for text in texts.to_pylist()]
