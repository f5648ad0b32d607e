"""Writes blocks of CSV lines to a Parquet file, and changes no value.

A Parquet file needs its types before its first row, but a later row can need a wider one: a decimal with more digits,
or a column's first value. A new part begins there, and at the end the parts are joined with the last one's types.
"""

import contextlib
from collections.abc import Callable, Sequence
from datetime import datetime
from pathlib import Path
from typing import Self

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv
import pyarrow.parquet

from umbel_operator.agent.values.snapshot_messages import SnapshotError

INT64_DIGITS = 19
DECIMAL128_DIGITS = 38
DECIMAL256_DIGITS = 76
ANY_DECIMAL = pa.decimal128(DECIMAL128_DIGITS, 0)  # stands for a decimal with as many digits as its values need


class ParquetSink:
    """A Parquet file, which is complete when its `with` block has ended. ``types`` returns those of the columns, as far
    as the rows so far tell."""

    def __init__(self, path: Path, names: Sequence[str], types: Callable[[], Sequence[pa.DataType]]) -> None:
        self._path = path
        self._names = names
        self._types = types
        self._digits: dict[str, tuple[int, int]] = {}  # of each decimal column, before and after the point
        self._parts: list[Path] = []
        self._writer: pyarrow.parquet.ParquetWriter | None = None

    def write(self, lines: bytes) -> None:
        """Appends a block of CSV lines, and starts a new part file if the schema has changed.

        Raises:
            SnapshotError: The values cannot be converted.
            OSError: The file cannot be written.
        """
        cells = self._split_cells(lines)
        types = zip(self._names, self._types(), strict=True)
        table = pa.table({name: self._convert(name, cells[name], type_) for name, type_ in types})
        if self._writer is None or self._writer.schema != table.schema:
            if self._writer is not None:
                self._writer.close()
            self._parts.append(self._path.with_suffix(f".part{len(self._parts)}"))
            self._writer = _open_writer(self._parts[-1], table.schema)
        self._writer.write_table(table)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        if self._writer is None:
            return
        if error is not None:
            with contextlib.suppress(OSError, pa.ArrowException):  # the first error is the one to report
                self._writer.close()
            return
        self._writer.close()
        if len(self._parts) == 1:
            self._parts[0].rename(self._path)
        else:
            self._join_parts(self._writer.schema)

    def _join_parts(self, schema: pa.Schema) -> None:
        with _open_writer(self._path, schema) as writer:
            for part in self._parts:
                with pyarrow.parquet.ParquetFile(part, pre_buffer=False) as file:
                    for group in range(file.num_row_groups):
                        writer.write_table(file.read_row_group(group, use_threads=False).cast(schema))
                part.unlink()

    def _split_cells(self, lines: bytes) -> pa.Table:
        text = b"\xef\xbb\xbf" + lines  # Arrow drops a leading byte order mark, which must not be the first value's
        return pyarrow.csv.read_csv(
            pa.BufferReader(text),
            pyarrow.csv.ReadOptions(column_names=self._names, use_threads=False, block_size=len(text) + 1),
            pyarrow.csv.ParseOptions(newlines_in_values=True, ignore_empty_lines=False),
            pyarrow.csv.ConvertOptions(
                column_types=dict.fromkeys(self._names, pa.string()),
                null_values=[""],
                strings_can_be_null=True,
                quoted_strings_can_be_null=False,
            ),
        )

    def _convert(self, name: str, cells: pa.ChunkedArray, type_: pa.DataType) -> pa.ChunkedArray:
        if type_ == pa.null():
            return pa.nulls(len(cells))
        try:
            if pa.types.is_timestamp(type_):
                return _parse_times(cells, type_)
            return cells.cast(self._widen_decimal(name, cells) if type_ == ANY_DECIMAL else type_)
        except ValueError:
            fault = "a value that Parquet cannot hold, such as an infinite date, or a decimal that is NaN or too long"
            raise SnapshotError(f"the column {name} has {fault}; replace it in the query, or set format: csv") from None

    def _widen_decimal(self, name: str, cells: pa.ChunkedArray) -> pa.DataType:
        """Returns the type that holds these values and all earlier ones. Raises ValueError if there is none."""
        lengths = pc.binary_length(cells)
        points = pc.find_substring(cells, ".")
        before_point = pc.if_else(pc.less(points, 0), lengths, points)
        from_point_on = pc.subtract(lengths, before_point)
        least_whole_digits = INT64_DIGITS if self._parts else 0  # an earlier part may have integers
        whole_digits, scale = self._digits.get(name, (least_whole_digits, 0))
        whole_digits = max(whole_digits, pc.max(before_point).as_py() or 0)
        scale = max(scale, (pc.max(from_point_on).as_py() or 0) - 1)
        self._digits[name] = whole_digits, scale
        if whole_digits + scale <= DECIMAL128_DIGITS:
            return pa.decimal128(DECIMAL128_DIGITS, scale)
        return pa.decimal256(max(DECIMAL256_DIGITS, whole_digits + scale), scale)  # Arrow refuses more than it holds


def _open_writer(path: Path, schema: pa.Schema) -> pyarrow.parquet.ParquetWriter:
    """Statistics would stay in memory for each block. Dictionaries are worth their time only for text."""
    text_columns = [field.name for field in schema if field.type == pa.string()]
    return pyarrow.parquet.ParquetWriter(path, schema, write_statistics=False, use_dictionary=text_columns)


def _parse_times(cells: pa.ChunkedArray, type_: pa.DataType) -> pa.ChunkedArray:
    try:
        return cells.cast(type_)
    except pa.ArrowInvalid:  # Arrow reads no offset with seconds, which some zones had when patients were born
        return pa.array([cell and datetime.fromisoformat(cell) for cell in cells.to_pylist()], type_)
