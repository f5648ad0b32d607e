"""Dates as registries, SAS and databases export them, and in a format that the site states."""

import datetime

import pandas as pd
import pytest
from pydantic import ValidationError

from umbel.tables.errors import TableError
from umbel.tables.settings import TableSettings
from umbel.tables.table import Table

DAY = (datetime.date(2020, 3, 4) - datetime.date(1970, 1, 1)).days


def days(path, cells, column=None, **settings):
    frame = pd.DataFrame({"id": [7, 3, 5][: len(cells)], "x": cells})
    getattr(frame, {".csv": "to_csv", ".xlsx": "to_excel", ".parquet": "to_parquet"}[path.suffix])(path, index=False)
    with Table.open(path, {"x": {"date": True} | (column or {})}, settings) as table:
        return [value for batch in table.batches() for value in batch["x"].tolist()]


@pytest.mark.parametrize(
    "text",
    [
        "20200304",
        "04MAR2020:23:30:00",
        "04-MAR-2020 11.30.00.000000 PM",
        "2020-03-04 23:30:00.1234567 +01:00",
        "2020-03-04 23:30:00 UTC",
        "2020-03-04T23:30:00.000Z",
        "Mar  4 2020 11:30PM",
        "Mar 4 2020 11:30:00:000PM",
        "March 4, 2020",
        "4 March 2020",
    ],
)
def test_an_unambiguous_export_needs_no_format(tmp_path, text):
    assert days(tmp_path / "t.csv", [text], timeZone="UTC") == [DAY]


@pytest.mark.parametrize("text", ["04032020", "19032020", "20122019", "04-MAR-20", "4 Marchx 2020", "43894", "202003"])
def test_other_notations_are_not_guessed(tmp_path, text):
    with pytest.raises(TableError, match="set `dateFormat`"):
        days(tmp_path / "t.csv", [text])


@pytest.mark.parametrize("name", ["t.csv", "t.xlsx", "t.parquet"])
@pytest.mark.parametrize(("cell", "code", "form"), [(20200304, 99991231, None), (4032020, 31129999, "%d%m%Y")])
def test_a_date_can_be_stored_as_a_number(tmp_path, name, cell, code, form):
    cells = pd.array([cell, None, code], "Int64")
    found = days(tmp_path / name, cells, {"missing": ["9999-12-31"]}, dateFormat=form)
    assert found == pytest.approx([DAY, float("nan"), float("nan")], nan_ok=True)


def test_a_format_leaves_date_cells_alone(tmp_path):
    cells = [datetime.date(2020, 3, 4), "2020/04/03"]
    assert days(tmp_path / "t.xlsx", cells, dateFormat="%Y/%d/%m") == [DAY, DAY]


@pytest.mark.parametrize("text", ["2020-03-04", "432020", "31022020"])
def test_a_date_that_does_not_fit_the_format_stays_in_the_silo(tmp_path, text):
    with pytest.raises(TableError) as caught:
        days(tmp_path / "t.csv", ["04032020", text], dateFormat="%d%m%Y")
    assert f"row 3, column x: '{text}' does not match the `dateFormat` %d%m%Y" in caught.value.text
    assert caught.value.public == "NotADate (x)"


@pytest.mark.parametrize("form", ["%d%m%y", "%Y-%m", "DDMMYYYY", "%Y%m%d%d", "%Y%m%d%Q", ""])
def test_a_format_must_give_a_whole_date(form):
    with pytest.raises(ValidationError, match="must have %Y, %d"):
        TableSettings.model_validate({"dateFormat": form})


@pytest.mark.parametrize(("cell", "code"), [("31.12.2999", "2999-12-31"), ("0001-01-01 00:00:00", "0001-01-01")])
def test_a_year_that_no_record_can_have_must_be_declared(tmp_path, cell, code):
    with pytest.raises(TableError, match=f"cannot be a real date.*'{code}' in `missing`"):
        days(tmp_path / "t.csv", ["2020-03-04", cell])
    found = days(tmp_path / "t.csv", ["2020-03-04", cell], {"missing": [code]})
    assert found == pytest.approx([DAY, float("nan")], nan_ok=True)


def test_a_code_that_could_be_real_is_a_date_until_it_is_declared(tmp_path):
    assert days(tmp_path / "t.csv", ["1900-01-01"]) == [-25567]
    found = days(tmp_path / "t.csv", ["1900-01-01"], localValues={"x": {"missing": ["1900-01-01"]}})
    assert found == pytest.approx([float("nan")], nan_ok=True)
