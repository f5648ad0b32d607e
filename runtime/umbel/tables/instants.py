"""Finds the day on which a timestamp falls.

A timestamp with a zone or an offset is an instant, whose day depends on the clock: midnight in Berlin is the day before
in UTC. The site's `timeZone` names its clock. Without it, such a column is refused: the zone in
the file is often just that of the database or of the export.
"""

import datetime
import re
import zoneinfo
from collections.abc import Collection

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

from umbel.tables.dates import EPOCH, FIRST_DAY, LAST_DAY, ZONE, date_readings, day_number
from umbel.tables.errors import TableError
from umbel.tables.notation import INFINITE_DAY, INFINITE_TICKS

DAY_SECONDS = 86_400
TICKS_PER_SECOND = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}
SET_ZONE = "set `timeZone` in the table's settings to a zone like Europe/Berlin, or to UTC"
UTC_NAMES = ("UTC", "Etc/UTC", "GMT", "Z", "+00:00")
TIME_WITH_ZONE = re.compile(
    rf"\d[T :](?P<hour>\d\d?)[:.](?P<minute>\d\d)(?:[:.](?P<second>\d\d)(?:[:.]\d+)?)?(?: ?(?P<half>[AP])M)? ?"
    rf"(?P<zone>{ZONE})$",
    re.ASCII,
)


class Clock:
    """Converts one column's timestamps to calendar days.

    Args:
        column: The job's name for the column.
        zone: The site's ``timeZone``. Without it, a timestamp with a zone raises TableError.

    Attributes:
        has_used_zone: Whether a timestamp was converted in ``zone``.
    """

    def __init__(self, column: str, zone: str | None = None) -> None:
        self._column = column
        self._zone = zoneinfo.ZoneInfo(zone) if zone else None
        self.has_used_zone = False

    def _use_zone(self) -> zoneinfo.ZoneInfo:
        if self._zone is None:
            text = f"column {self._column}: the day of a timestamp with a zone depends on the clock"
            detail = f"{self._column}, for which the site has to set `table.timeZone`"
            raise TableError("TimeZoneMissing", text, detail, columns=[self._column], remedy=SET_ZONE)
        self.has_used_zone = True
        return self._zone

    def days_of(self, timestamps: pa.Array, codes: Collection[datetime.date]) -> pa.Array:
        """Converts Arrow timestamps to dates.

        Args:
            codes: The dates that stand for a missing value.
        """
        ticks = timestamps.cast(pa.int64()).fill_null(0).to_numpy()
        seconds = ticks // TICKS_PER_SECOND[timestamps.type.unit]
        days = seconds // DAY_SECONDS
        if timestamps.type.tz and timestamps.null_count < len(timestamps):
            zone = self._use_zone()
            if timestamps.type.tz not in UTC_NAMES:
                days = _local_days(seconds, pa.scalar(0, pa.timestamp("s", timestamps.type.tz)).as_py().tzinfo)
            # A code like 9999-12-31 can have been written by either clock.
            days = np.where(np.isin(days, [*map(day_number, codes)]), days, _local_days(seconds, zone))
        days = np.where(abs(ticks) == INFINITE_TICKS, ticks, days).clip(-INFINITE_DAY, INFINITE_DAY)
        return pa.array(days.astype(np.int32), pa.date32(), mask=timestamps.is_null().to_numpy(zero_copy_only=False))

    def day_of(self, written: datetime.date, text: str) -> datetime.date:
        """Returns the day of a cell like 2020-01-31T23:30:00Z, in which the date is ``written``."""
        match = TIME_WITH_ZONE.search(text)
        if not match:
            return written
        offset = _offset_seconds(match["zone"])
        hour = int(match["hour"]) % 12 + 12 * (match["half"] == "P") if match["half"] else int(match["hour"])
        time_of_day = hour * 3600 + int(match["minute"]) * 60 + int(match["second"] or 0)
        day = _local_day(int(day_number(written)) * DAY_SECONDS + time_of_day - offset, self._use_zone())
        return EPOCH + datetime.timedelta(min(max(day, FIRST_DAY), LAST_DAY))


def is_instant(text: str) -> bool:
    """Whether a cell is a timestamp with a zone or an offset."""
    return TIME_WITH_ZONE.search(text) is not None and bool(date_readings(text))


def describe_missing_zone(columns: Collection[str]) -> dict[str, str]:
    """Returns the fact that these columns need a time zone, if there are any."""
    fault = f"not set, so no job can read {', '.join(columns)} as dates"
    return {"time zone": f"{fault}; {SET_ZONE}"} if columns else {}


def describe_zone(zone: str | None, columns: Collection[str] | None = None) -> dict[str, str]:
    """Describes where the site's time zone applies, for the facts about how a table is read.

    Args:
        columns: The columns that were converted in this zone, or None if no job's columns have been read.
    """
    if not zone:
        return {}
    if columns is None:
        return {"time zone": f"{zone}, in which a job reads the timestamps that have a zone or an offset"}
    if not columns:
        return {"time zone": f"{zone} is not applied, since no date that was read has a zone or an offset"}
    return {"time zone": f"{zone}, as `timeZone` says, for {', '.join(columns)}"}


def _offset_seconds(zone: str) -> int:
    """Returns how far a zone like Z, +02 or -0330 is ahead of UTC."""
    seconds = sum(int(part) * unit for part, unit in zip(re.findall(r"\d\d", zone), (3600, 60, 1), strict=False))
    return -seconds if zone[0] == "-" else seconds


def _local_days(seconds: NDArray[np.int64], zone: datetime.tzinfo) -> NDArray[np.int64]:
    """Arrow's own conversion knows summer time only until 2037, so this asks Python for each distinct instant."""
    distinct, indices = np.unique(seconds, return_inverse=True)
    return np.array([_local_day(second, zone) for second in distinct.tolist()], np.int64)[indices]


def _local_day(seconds: int, zone: datetime.tzinfo) -> int:
    # An instant beyond Python's years 1 to 9999 has the offset of the nearest one within them.
    nearest = min(max(seconds, (FIRST_DAY + 2) * DAY_SECONDS), (LAST_DAY - 2) * DAY_SECONDS)
    offset = datetime.datetime.fromtimestamp(nearest, zone).utcoffset() or datetime.timedelta()
    return (seconds + int(offset.total_seconds())) // DAY_SECONDS
