"""Reads a query's rows from any database that SQLAlchemy reaches. The types of the columns follow from their values."""

import itertools
import json
import re
from collections.abc import Iterable, Iterator, Sequence
from datetime import date, datetime
from decimal import Decimal
from typing import Any

import pyarrow as pa
from sqlalchemy import Connection

from umbel.common.contracts.snapshot_types import DATE, NUMBER, OTHER
from umbel_operator.agent.snapshots.query.parquet_sink import ANY_DECIMAL
from umbel_operator.agent.values.snapshot_messages import SnapshotError

FETCHED_ROWS = 1000
NEEDS_QUOTES = re.compile(r'[",\r\n]|^$')
TYPES = {
    "booleans": pa.bool_(),
    "integers": pa.int64(),
    "large integers": pa.int64(),  # which a float cannot hold
    "floats": pa.float64(),
    "decimals": ANY_DECIMAL,
    "dates": pa.date32(),
    "times": pa.timestamp("us"),
    "times with a zone": pa.timestamp("us", "UTC"),
    "text": pa.string(),
}
NUMBERS = {"integers", "large integers", "floats", "decimals"}
DATES = {"dates", "times", "times with a zone"}
# A column of one of these kinds can also hold those without a change.
INCLUDED_KINDS = {"large integers": {"integers"}, "floats": {"integers"}, "decimals": {"integers", "large integers"}}


class QueryRows:
    """The rows of one query, as lines of CSV."""

    def __init__(self, connection: Connection, query: str, max_rows: int | None) -> None:
        # Without parameters, a % or a colon in the query means nothing to the driver.
        streaming = connection.execution_options(yield_per=FETCHED_ROWS, stream_results=True, no_parameters=True)
        self._result = streaming.exec_driver_sql(query)
        self._max_rows = max_rows
        self.names = list(self._result.keys()) if self._result.returns_rows else []
        self._kinds: list[set[str]] = [set() for _ in self.names]

    def lines(self) -> Iterator[bytes]:
        for row in self._rows():
            for kinds, value in zip(self._kinds, row, strict=True):
                if value is not None:
                    kinds.add(_kind_of(value))
            yield csv_line(row)

    def _rows(self) -> Iterator[Sequence[Any]]:
        return itertools.islice(self._result, self._max_rows)

    def type_letters(self) -> str:
        """Returns the letters of `snapshot_types` for the values so far. A column of SQLite can have several kinds."""
        return "".join(NUMBER if kinds & NUMBERS else DATE if kinds & DATES else OTHER for kinds in self._kinds)

    def types(self) -> list[pa.DataType]:
        """Returns the types that hold all values so far. Raises SnapshotError."""
        return [_common_type(name, kinds) for name, kinds in zip(self.names, self._kinds, strict=True)]


def csv_line(values: Iterable[object]) -> bytes:
    """Encodes one row as a CSV line.

    As in PostgreSQL's CSV, NULL is an empty cell, and empty text is a pair of quotes.
    """
    return (",".join(map(_cell_of, values)) + "\n").encode()


def _cell_of(value: object) -> str:
    match value:
        case None:
            return ""
        case bool():
            return "true" if value else "false"
        case int() | float():
            return str(value)
        case Decimal():
            return format(value, "f")
        case bytes() | bytearray() | memoryview():
            return "\\x" + value.hex()
    text = json.dumps(value, default=str, ensure_ascii=False) if isinstance(value, dict | list) else str(value)
    return '"' + text.replace('"', '""') + '"' if NEEDS_QUOTES.search(text) else text


def _kind_of(value: object) -> str:
    match value:
        case bool():
            return "booleans"
        case int() if -(2**63) <= value < 2**63:
            return "integers" if abs(value) <= 2**53 else "large integers"
        case float():
            return "floats"
        case int() | Decimal():
            return "decimals"
        case datetime():
            return "times" if value.tzinfo is None else "times with a zone"
        case date():
            return "dates"
    return "text"


def _common_type(name: str, kinds: set[str]) -> pa.DataType:
    widest = kinds.difference(*(INCLUDED_KINDS.get(kind, ()) for kind in kinds))
    if len(widest) > 1:
        mixed = " and ".join(sorted(widest))
        raise SnapshotError(f"the column {name} has {mixed}; convert it to a single type with CAST, or set format: csv")
    return TYPES[widest.pop()] if widest else pa.null()
