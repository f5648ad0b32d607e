"""Streams a Parquet file, or a folder of Parquet parts as Spark, Dask and Arrow write it."""

import base64
import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet

from umbel.tables.parts import read_partitions, unlike_parts
from umbel.tables.reading import reading
from umbel.tables.settings import TableSettings
from umbel.tables.source import BLOCK_ROWS, Block, given_names, names_in, positions, up_to


class ParquetFile:
    """The reader of a Parquet file, or of a folder of parts. A subfolder like `year=2020` gives its rows a column."""

    delimiter: str | None = None

    def __init__(self, path: Path, wanted: Sequence[str], settings: TableSettings) -> None:
        self._parts = read_partitions(path, settings)
        names = {
            part: list(dict.fromkeys([*_read_names(part, path), *own])) if own else _read_names(part, path)
            for part, own in self._parts.items()
        }
        first = next(iter(names))
        self._stored: list[str] = names[first]
        other = next((part for part in names if {*names[part]} != {*self._stored}), None)
        if other:
            raise unlike_parts(first.relative_to(path), other.relative_to(path), "columns")
        self.header = given_names(settings, len(self._stored)) or names_in(self._stored)
        self._places = positions(self.header, wanted)
        self._last_row = settings.last_row
        self.facts = {"format": "Parquet"} | ({"parts": str(len(names))} if path.is_dir() else {})

    def blocks(self) -> Iterator[Block]:
        return up_to(self._last_row, self._all_blocks())

    def _all_blocks(self) -> Iterator[Block]:
        stored = {name: self._stored[place] for name, place in self._places.items()}
        number = 1
        for part, own in self._parts.items():
            # Spark's timestamps would be read as nanoseconds, which hold only the years 1678 to 2261.
            with pyarrow.parquet.ParquetFile(
                part, pre_buffer=False, buffer_size=1 << 18, coerce_int96_timestamp_unit="us"
            ) as file:
                inside = {*stored.values()} & {*file.schema_arrow.names}
                instants = _find_spark_instants(file) & inside
                for batch in file.iter_batches(BLOCK_ROWS, columns=sorted(inside), use_threads=False):
                    fields = {field: batch[field] for field in inside}
                    fields |= {field: batch[field].cast(pa.timestamp("us", "UTC")) for field in instants}
                    cells = {
                        name: fields[field] if field in inside else pa.repeat(own[field], len(batch))
                        for name, field in stored.items()
                    }
                    yield Block(range(number, number + len(batch)), cells)
                    number += len(batch)


def _find_spark_instants(file: pyarrow.parquet.ParquetFile) -> set[str]:
    """Returns the columns of the type INT96, which are instants in UTC although the file does not say so."""
    columns = {column.path for column in file.schema if column.physical_type == "INT96"}
    noted = (file.metadata.metadata or {}).get(b"ARROW:schema")
    if not columns or noted is None:
        return columns
    # Arrow has noted which of them had a zone, but does not restore that for INT96.
    schema = pa.ipc.read_schema(pa.py_buffer(base64.b64decode(noted)))
    return columns & {field.name for field in schema if pa.types.is_timestamp(field.type) and field.type.tz}


def _read_names(part: Path, table: Path) -> list[str]:
    with contextlib.nullcontext() if part == table else reading(part.relative_to(table)):
        return list(pyarrow.parquet.read_schema(part).names)
