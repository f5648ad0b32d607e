"""Reads a query's rows from PostgreSQL, which writes the CSV itself. No value becomes an object of Python."""

import functools
import zoneinfo
from collections.abc import Iterator
from typing import Any

import pyarrow as pa

from umbel.common.contracts.snapshot_types import DATE, NUMBER, OTHER
from umbel_operator.agent.snapshots.query.parquet_sink import ANY_DECIMAL
from umbel_operator.agent.values.snapshot_messages import SnapshotError

# These change only how values are written. The time zone stays, since it decides what a query's dates mean.
OUTPUT_SETTINGS = "SET LOCAL DateStyle = ISO; SET LOCAL extra_float_digits = 3; SET LOCAL bytea_output = hex"
TYPES = {
    "bool": pa.bool_(),
    "int2": pa.int16(),
    "int4": pa.int32(),
    "int8": pa.int64(),
    "float4": pa.float32(),
    "float8": pa.float64(),
    "numeric": ANY_DECIMAL,
    "date": pa.date32(),
    "timestamp": pa.timestamp("us"),
}


class PostgresRows:
    """The rows of one query on a psycopg connection, as CSV lines."""

    def __init__(self, connection: Any, query: str, max_rows: int | None) -> None:
        self._cursor = connection.cursor()
        self._subquery = f"(\n{query}\n) AS snapshot"  # the query may end with a comment
        self._max_rows = max_rows
        self._cursor.execute(OUTPUT_SETTINGS)
        # With binary results, the server takes only a single statement.
        columns = connection.execute(f"SELECT * FROM {self._subquery} LIMIT 0", binary=True).description or ()
        self.names: list[str] = [column.name for column in columns]
        # psycopg's own `timezone` is UTC for a zone that Python does not know, which would move rows to another day.
        self._zone: str = connection.info.parameter_status("TimeZone").removeprefix("posix/").replace("Etc/UTC", "UTC")
        by_name = TYPES | {"timestamptz": pa.timestamp("us", self._zone)}
        by_oid = {connection.adapters.types[name].oid: type_ for name, type_ in by_name.items()}
        self._types = [by_oid.get(column.type_code, pa.string()) for column in columns]

    def lines(self) -> Iterator[bytes]:
        aliases = [f"c{number}" for number in range(len(self.names))]
        # COPY would write booleans as t and f, which most readers of CSV take for text.
        cells = (
            f"{alias}::text" if type_ == pa.bool_() else alias
            for alias, type_ in zip(aliases, self._types, strict=True)
        )
        select = f"SELECT {', '.join(cells)} FROM {self._subquery} ({', '.join(aliases)})"
        with self._cursor.copy(f"COPY ({select} LIMIT {self._max_rows or 'ALL'}) TO STDOUT (FORMAT csv)") as copy:
            yield from map(bytes, copy)

    def type_letters(self) -> str:
        """Returns the letters of `snapshot_types`."""
        return "".join(
            OTHER if type_ in (pa.string(), pa.bool_()) else DATE if pa.types.is_temporal(type_) else NUMBER
            for type_ in self._types
        )

    def types(self) -> list[pa.DataType]:
        """Returns the types for Parquet. Raises SnapshotError."""
        if pa.timestamp("us", self._zone) in self._types and not _is_portable_zone(self._zone):
            remedy = "add one like ?options=-ctimezone=Europe/Berlin to the url, or set format: csv"
            raise SnapshotError(
                f"the session's time zone {self._zone} is not a time zone name that Parquet supports; {remedy}"
            )
        return self._types


@functools.cache
def _is_portable_zone(name: str) -> bool:
    """Whether every reader of the file takes the name for the same zone."""
    return name == "UTC" or name in zoneinfo.available_timezones() - {"localtime"}
