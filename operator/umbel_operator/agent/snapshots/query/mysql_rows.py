"""Reads a query's rows from MariaDB or MySQL, whose servers go on with a query after its client has gone."""

import re
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime, tzinfo
from typing import Any

import pyarrow as pa
from sqlalchemy import Connection

from umbel_operator.agent.settings.query_comments import MYSQL_TOKENS
from umbel_operator.agent.snapshots.query.query_rows import QueryRows
from umbel_operator.agent.values.snapshot_messages import SnapshotError

DIALECTS = ("mysql", "mariadb")
# The protocol's numbers of types.
BIT = 16
TIMESTAMP = 7
DATES = (TIMESTAMP, 10, 12)  # with DATE and DATETIME
BITS = {b"\0": 0, b"\1": 1, b"0": 0, b"1": 1}  # MariaDB sends the result of a function, such as MAX, as a digit
GRACE_SECONDS = 5  # so that Umbel's own limit comes first, with its message
INTO_FILE = re.compile(r"\bINTO\s+(OUT|DUMP)FILE\b", re.IGNORECASE)


def limit_query(connection: Connection, seconds: int) -> Callable[[], None]:
    """Has the server end the next query after ``seconds``, even if this process is killed. Returns what ends it now."""
    number, version = connection.exec_driver_sql("SELECT CONNECTION_ID(), VERSION()").one()
    name, unit = ("max_statement_time", 1) if "MariaDB" in version else ("max_execution_time", 1000)
    own_limit = connection.exec_driver_sql(f"SHOW VARIABLES LIKE '{name}'").first()
    limit = (seconds + GRACE_SECONDS) * unit
    if own_limit is not None and not 0 < float(own_limit[1]) <= limit:  # a lower limit of the account stays
        connection.exec_driver_sql(f"SET SESSION {name} = {limit}")

    def end_query() -> None:
        with connection.engine.connect() as second_connection:
            second_connection.exec_driver_sql(f"KILL {int(number)}")

    return end_query


def _refuse_file_output(query: str) -> None:
    """Checks that the query writes no file, which even a read-only transaction may do.

    Raises:
        SnapshotError: If the query writes a file.
    """
    without_quotes_and_comments = MYSQL_TOKENS.sub(" ", query)
    if INTO_FILE.search(without_quotes_and_comments):
        raise SnapshotError("the query would write its rows to a file on the database's server; remove its INTO clause")


def _read_session_zone(connection: Connection) -> str:
    """Returns the zone in which the server shows a TIMESTAMP: an offset, a name, or the system's abbreviation."""
    zone, system_zone = connection.exec_driver_sql("SELECT @@session.time_zone, @@system_time_zone").one()
    return str(system_zone if zone == "SYSTEM" else zone)


def _fixed_offset(zone: str, column: str) -> tzinfo | None:
    """Returns the offset of a session's zone. Raises SnapshotError if it has summer time, or may have."""
    if zone in ("UTC", "Etc/UTC"):
        return UTC
    if re.fullmatch(r"[+-]\d\d:\d\d", zone):
        return datetime.strptime(zone, "%z").tzinfo
    fault = (
        f"table.timeZone cannot be applied to the TIMESTAMP {column}: the session's zone {zone} is not a fixed offset"
    )
    remedy = (
        "remove table.timeZone if that is your time zone, or else add ?init_command=SET time_zone='%2B00:00' to the url"
    )
    raise SnapshotError(f"{fault}; {remedy}")


class MysqlRows(QueryRows):
    """The rows of one query, as CSV lines. BIT(1) becomes 0 or 1.

    Args:
        with_offsets: Whether a TIMESTAMP, which is an instant, gets the session's UTC offset. The session's time zone
            is left unchanged, since it decides what the query's dates mean.

    Raises:
        SnapshotError: The query or its result cannot be exported.
    """

    def __init__(self, connection: Connection, query: str, max_rows: int | None, *, with_offsets: bool) -> None:
        _refuse_file_output(query)
        zone = _read_session_zone(connection) if with_offsets else None
        super().__init__(connection, query, max_rows)
        columns = list(enumerate(self._result.cursor.description or ())) if self.names else []
        self._bit_places = [place for place, column in columns if column[1] == BIT and column[3] == 1]
        self._date_places = [place for place, column in columns if column[1] in DATES]
        self._instant_places = [place for place, column in columns if column[1] == TIMESTAMP]
        self._offsets = {place: _fixed_offset(zone, self.names[place]) for place in self._instant_places if zone}

    def _rows(self) -> Iterator[Sequence[Any]]:
        return map(self._convert, super()._rows()) if self._bit_places or self._offsets else super()._rows()

    def _convert(self, row: Sequence[Any]) -> list[Any]:
        values = list(row)
        for place in self._bit_places:
            values[place] = BITS.get(values[place], values[place])
        for place, offset in self._offsets.items():
            if isinstance(values[place], datetime):  # and neither NULL nor a zero date
                values[place] = values[place].replace(tzinfo=offset)
        return values

    def types(self) -> list[pa.DataType]:
        for place in self._date_places:
            # The driver leaves a date as text if it has a part that is zero.
            if "text" in self._kinds[place] and len(self._kinds[place]) > 1:
                name = self.names[place]
                fault = f"the column {name} has a zero date like 0000-00-00, which Parquet cannot hold"
                # A sum would make a DATETIME of a TIMESTAMP, to which no time zone applies.
                or_null = f"NULLIF({name}, 0)" if place in self._instant_places else f"{name} + INTERVAL 0 DAY"
                raise SnapshotError(f"{fault}; to get NULL for it, select {or_null} AS {name}")
        return super().types()
