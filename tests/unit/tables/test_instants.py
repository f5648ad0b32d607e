"""The days of timestamps that have a zone, and of those at the ends of the calendar."""

from datetime import UTC, date, datetime
from zoneinfo import ZoneInfo

import pyarrow as pa
import pyarrow.parquet
import pytest
from pydantic import ValidationError

import umbel
from umbel.sdk.api import WrongResult
from umbel.tables.errors import TableError
from umbel.tables.overview import TableOverview
from umbel.tables.settings import TableSettings
from umbel.tables.table import Table

BERLIN = ZoneInfo("Europe/Berlin")
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
# With an offset of seconds, in winter, in summer, and in a summer that only the zone's rule describes.
MIDNIGHTS = [datetime(*day, tzinfo=BERLIN) for day in [(1600, 5, 1), (2020, 1, 4), (2020, 7, 4), (2300, 7, 4)]]


def write(folder, form, times):
    """``form``: "spark" is INT96 without a zone, as Spark writes it."""
    if form == "csv":
        path = folder / "t.csv"
        path.write_text("x\n" + "".join(f"{time.astimezone(UTC).isoformat()}\n" for time in times))
        return path
    microseconds = [(time - EPOCH) // datetime.resolution for time in times]
    table = pa.table({"x": pa.array(microseconds, pa.timestamp("us", "UTC"))})
    path = folder / "t.parquet"
    pyarrow.parquet.write_table(table, path, use_deprecated_int96_timestamps=form == "spark", store_schema=False)
    return path


def read(path, missing=(), **settings):
    with Table.open(path, {"x": {"date": True, "missing": missing}}, settings) as table:
        days = next(table.batches())["x"].tolist()
    return [date.fromordinal(EPOCH.toordinal() + int(day)) if day == day else None for day in days]


def refusal(path, missing=(), **settings):
    with pytest.raises(TableError) as raised:
        read(path, missing, **settings)
    return raised.value


@pytest.mark.parametrize("form", ["spark", "parquet", "csv"])
def test_an_instant_gets_the_day_of_the_sites_zone_or_is_refused(tmp_path, form):
    path = write(tmp_path, form, MIDNIGHTS)
    assert read(path, timeZone="Europe/Berlin") == [time.date() for time in MIDNIGHTS]
    assert read(path, timeZone="UTC") == [time.astimezone(UTC).date() for time in MIDNIGHTS]
    assert refusal(path).public == "TimeZoneMissing (x, for which the site has to set `table.timeZone`)"
    assert "set `timeZone`" in TableOverview.of_file(path, TableSettings(), 0).facts["time zone"]
    assert "set `timeZone`" not in TableOverview.of_file(path, TableSettings(timeZone="UTC"), 0).facts["time zone"]


@pytest.mark.parametrize(
    ("zone", "day", "said"),
    [("UTC", 27, "Europe/Berlin, as `timeZone` says, for x"), (None, 26, "Europe/Berlin is not applied")],
)
def test_int96_from_arrow_is_an_instant_if_it_was_written_with_a_zone(tmp_path, zone, day, said):
    times = pa.array([datetime(2020, 11, 26, 23, 30, tzinfo=UTC)], pa.timestamp("us", zone))
    path = tmp_path / "t.parquet"
    pyarrow.parquet.write_table(pa.table({"x": times}), path, flavor="spark")
    assert refusal(path).reason == "TimeZoneMissing" if zone else read(path) == [date(2020, 11, 26)]
    assert read(path, timeZone="Europe/Berlin") == [date(2020, 11, day)]
    with Table.open(path, {"x": {"date": True}}, {"timeZone": "Europe/Berlin"}) as table:
        assert table.facts["time zone"].startswith(said)


def test_a_training_fails_with_a_code(tmp_path):
    ctx = umbel.Context(dataset=umbel.Dataset("stays", write(tmp_path, "spark", MIDNIGHTS)))
    with pytest.raises(WrongResult) as raised:
        umbel.read_table(ctx, {"x": {"date": True}})
    assert raised.value.code.name == "TimeZoneMissing"


@pytest.mark.parametrize("form", ["spark", "parquet"])
@pytest.mark.parametrize("zone", ["Europe/Berlin", "America/Chicago"])
def test_an_open_end_is_found_by_either_clock(tmp_path, form, zone):
    ends = [(9999, 12, 31), (9999, 12, 31, 23, 59, 59), (1, 1, 1), (1900, 1, 1)]
    times = [datetime(*end, tzinfo=clock) for end in ends for clock in (UTC, ZoneInfo(zone))]
    path = write(tmp_path, form, times)
    assert read(path, ["9999-12-31", "0001-01-01", "1900-01-01"], timeZone=zone) == [None] * 8
    assert "9999-12-31" in "".join(TableOverview.of_file(path, TableSettings(), 8).columns[0].first)
    with pytest.raises(TableError, match="cannot be a real date; correct it, or list the code '9999-12-3"):
        read(path, timeZone=zone)


def test_an_open_end_that_is_another_day_in_utc_leads_to_the_setting(tmp_path):
    path = write(tmp_path, "spark", [datetime(9999, 12, 31, tzinfo=BERLIN)])
    assert refusal(path, ["9999-12-31"]).reason == "TimeZoneMissing"


@pytest.mark.parametrize(
    "cells", [pa.array([2**31 - 1, 0], pa.date32()), pa.array([2**63 - 1, 0], pa.timestamp("us", "UTC"))]
)
def test_duckdbs_infinity_is_a_code_as_in_its_csv(tmp_path, cells):
    pyarrow.parquet.write_table(pa.table({"x": cells}), tmp_path / "t.parquet")
    assert read(tmp_path / "t.parquet", ["infinity"], timeZone="UTC") == [None, date(1970, 1, 1)]
    with pytest.raises(TableError, match="'infinity' is not a date"):
        read(tmp_path / "t.parquet", timeZone="UTC")


@pytest.mark.parametrize(
    ("text", "settings", "has_offset", "in_berlin"),
    [
        ("2020-03-04 23:30:00", {}, False, 4),
        ("2020-03-04 20:30:00-0330", {}, True, 5),
        ("2020-03-04 00:30:00+02", {}, True, 3),
        ("2020-03-04 00:00:00+00:53:28", {}, True, 4),
        ("04-MAR-2020 10.30.00.000000 PM -01:00", {}, True, 5),
        ("04/03/2020 22h30 -0100", {"dateFormat": "%d/%m/%Y %Hh%M %z"}, True, 5),
    ],
)
def test_text_keeps_its_day_unless_it_has_an_offset(tmp_path, text, settings, has_offset, in_berlin):
    (tmp_path / "t.csv").write_text(f"id,x\n1,{text}\n")
    if has_offset:
        assert refusal(tmp_path / "t.csv", **settings).reason == "TimeZoneMissing"
    else:
        assert read(tmp_path / "t.csv", **settings) == [date(2020, 3, 4)]
    assert read(tmp_path / "t.csv", timeZone="Europe/Berlin", **settings) == [date(2020, 3, in_berlin)]


def test_a_zone_that_the_file_names_needs_the_setting_too(tmp_path):
    pyarrow.parquet.write_table(pa.table({"x": MIDNIGHTS[1:]}), tmp_path / "t.parquet")
    assert refusal(tmp_path / "t.parquet").reason == "TimeZoneMissing"
    assert read(tmp_path / "t.parquet", timeZone="Europe/Berlin") == [time.date() for time in MIDNIGHTS[1:]]


@pytest.mark.parametrize("zone", ["Berlin", "Europe", "+02:00", "localtime", "", "../etc/passwd"])
def test_what_is_no_zone_is_refused(zone):
    with pytest.raises(ValidationError, match="like Europe/Berlin"):
        TableSettings(timeZone=zone)
