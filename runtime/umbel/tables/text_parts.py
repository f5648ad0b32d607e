"""Streams a folder of CSV or TSV parts, each by the reader of a single file."""

import copy
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

import pyarrow as pa

from umbel.tables.archives import bytes_of
from umbel.tables.columns import key
from umbel.tables.errors import TableError
from umbel.tables.parts import UNREADABLE_COMPRESSIONS, read_partitions, unlike_parts
from umbel.tables.reading import reading
from umbel.tables.settings import TableSettings
from umbel.tables.source import Block, positions
from umbel.tables.text_file import TextFile


class TextParts:
    """The reader of a folder of text files. A subfolder like `year=2020` gives its rows a column."""

    def __init__(self, folder: Path, wanted: Sequence[str], settings: TableSettings) -> None:
        if settings.last_row:
            raise TableError("TableAmbiguous", "`lastRow` cannot count the rows of several parts; remove it")
        self._partitions = {path.relative_to(folder): own for path, own in read_partitions(folder, settings).items()}
        self.readers = dict(_open_parts(folder, self._partitions, wanted, settings))
        if not self.readers:
            raise TableError("TableUnreadable", "all parts are empty")
        first, first_reader = next(iter(self.readers.items()))
        self.header = self._header_of(first)
        self.delimiter = first_reader.delimiter
        for part, reader in self.readers.items():
            if sorted(self._header_of(part)) != sorted(self.header):
                raise unlike_parts(first, part, "columns")
            if reader.delimiter != self.delimiter:  # their decimal marks may differ too
                raise unlike_parts(first, part, "delimiters")
        self._places = positions(self.header, wanted)
        self.facts = first_reader.facts | {"parts": str(len(self.readers))}

    def _header_of(self, part: Path) -> list[str]:
        header = self.readers[part].header
        return [*header, *(name for name in self._partitions[part] if key(name) not in map(key, header))]

    def with_all_columns(self) -> Self:
        """Returns a reader of the same rows that also yields the columns that were not wanted."""
        other = copy.copy(self)
        other.readers = {part: reader.with_all_columns() for part, reader in self.readers.items()}
        other._places = positions(self.header, ())
        other.facts = {}
        return other

    def contains(self, pattern: str) -> bool:
        return any(reader.contains(pattern) for reader in self.readers.values())

    def blocks(self) -> Iterator[Block]:
        for part, reader in self.readers.items():
            partition = self._partitions[part]
            facts_before = set(reader.facts)
            with reading(part):
                for block in reader.blocks():
                    cells = {
                        name: block.cells[name]
                        if name in block.cells
                        else pa.repeat(partition[self.header[place]], len(block.rows))
                        for name, place in self._places.items()
                    }
                    yield Block(_RowsOfPart(block.rows, part), cells)
            # Which rows were skipped is known only after the last block.
            skipped = {name: fact for name, fact in reader.facts.items() if name not in facts_before and fact != "0"}
            self.facts |= {f"{name} in {part}": fact for name, fact in skipped.items()}


def _open_parts(
    folder: Path, partitions: Mapping[Path, Mapping[str, str]], wanted: Sequence[str], settings: TableSettings
) -> Iterator[tuple[Path, TextFile]]:
    """Yields the relative path and the reader of each part that is not empty."""
    part_by_unpacked_name: dict[Path, Path] = {}
    for part, partition in partitions.items():
        path = folder / part
        with reading(part):
            if path.suffix.lower() in UNREADABLE_COMPRESSIONS:
                raise TableError("TableUnreadable", "uses an unsupported compression; decompress it, or use gzip")
            unpacked_name = part.with_suffix("") if part.suffix.lower() in (".gz", ".zip") else part
            twin = part_by_unpacked_name.setdefault(unpacked_name, part)
            if twin != part:
                fault = f"also exists as {twin}, so its rows would count twice"
                raise TableError("TableAmbiguous", f"{fault}; remove one")
            with bytes_of(path) as file:
                if not file.read(1):
                    continue
            # A partition's column comes from the folder's name, unless the file has it too.
            of_folder = {key(name) for name in partition}
            reader = TextFile(path, [name for name in wanted if key(name) not in of_folder], settings)
            in_both = of_folder.intersection(map(key, reader.header))
            if in_both:
                reader = TextFile(path, [name for name in wanted if key(name) not in of_folder - in_both], settings)
        yield part, reader


class _RowOfPart(int):
    """A row's number within its part. A message shows it as "7 of part-1.csv"."""

    part: Path

    def __format__(self, _: str) -> str:
        return f"{int(self)} of {self.part}"


class _RowsOfPart(Sequence[int]):
    """The numbers of a block's rows. Only one that is looked up becomes a `_RowOfPart`."""

    def __init__(self, rows: Sequence[int], part: Path) -> None:
        self._rows = rows
        self._part = part

    def __len__(self) -> int:
        return len(self._rows)

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return _RowsOfPart(self._rows[index], self._part)
        row = _RowOfPart(self._rows[index])
        row.part = self._part
        return row
