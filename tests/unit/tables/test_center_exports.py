"""Stray cells, value labels and date formats, as the centers of a study export them."""

import datetime

import pandas as pd
import pyreadstat
import pytest

from umbel.tables import readstat
from umbel.tables.errors import TableError
from umbel.tables.settings import TableSettings
from umbel.tables.table import Table

RECORDS = [["id", "x", "ward"], [1, 50, "a"], [2, 70, "b"], [3, 63, "a"]]


def read(path, column, **settings):
    with Table.open(path, {"x": column}, settings) as table:
        return [value for batch in table.batches() for value in batch["x"].tolist()]


def written(path, rows):
    frame = pd.DataFrame([dict(enumerate(row)) for row in rows])
    (frame.to_csv if path.suffix == ".csv" else frame.to_excel)(path, header=False, index=False)
    return path


@pytest.mark.parametrize("name", ["t.csv", "t.xlsx"])
@pytest.mark.parametrize("stray", [[3], [None, 61], [None, None, "checked"]])
def test_a_single_cell_below_the_table_is_refused(tmp_path, name, stray):
    with pytest.raises(TableError) as caught:
        read(written(tmp_path / name, [*RECORDS, [], stray, stray]), {})
    assert "row 6 is separated" in caught.value.text
    assert f"in column {len(stray)};" in caught.value.text


@pytest.mark.parametrize("name", ["t.csv", "t.xlsx"])
def test_a_record_can_have_a_single_cell(tmp_path, name):
    rows = [*RECORDS, [None, 61]]
    double_spaced = [line for row in rows for line in (row, [])]
    sparse = [*RECORDS[:2], [None, 70], [None, 63], [], [None, 61]]
    for layout in rows, sparse, double_spaced, [*RECORDS[:3], [], [None, 63], [4, 61]]:
        assert read(written(tmp_path / name, layout), {}) == [50, 70, 63, 61]


def test_notes_beside_a_sheets_table_are_not_records(tmp_path):
    note = [None] * 5 + ["a", "north"]
    assert read(written(tmp_path / "t.xlsx", [*RECORDS, note, [], note]), {}) == [50, 70, 63]


@pytest.mark.parametrize("write", [pyreadstat.write_sav, pyreadstat.write_dta])
def test_value_labels_must_not_contradict_the_job(tmp_path, write):
    write(pd.DataFrame({"x": [1, 1, 2]}), path := tmp_path / "t", variable_value_labels={"x": {1: "Female", 2: "Male"}})
    swapped = {"levels": [1, 2], "labels": ["male", "female"]}
    with pytest.raises(TableError) as caught:
        read(path, swapped)
    assert "the code 1 means 'Female' in the file, but 'male' in the job" in caught.value.text
    assert read(path, swapped, localValues={"x": {"codes": {"1": 2, "2": 1}}}) == [1, 1, 0]
    for labels in ["female", "male"], ["f", "m"], None:
        assert read(path, {"levels": [1, 2], "labels": labels}) == [0, 0, 1]


@pytest.mark.parametrize("display", ["%tdDD/NN/CCYY", "%-td", "%dD_m_Y", "%tcDDmonCCYY_HH:MM", "EURDFDD10.", "MONYY7."])
def test_a_date_is_read_however_it_is_displayed(tmp_path, display):
    day = datetime.date(2020, 3, 4)
    stored = (day - datetime.date(1960, 1, 1)).days * (86_400_000.0 if "%tc" in display else 1.0)
    write = pyreadstat.write_dta if "%" in display else pyreadstat.write_xport
    write(pd.DataFrame({"x": [stored]}), path := tmp_path / "t", variable_format={"x": display})
    assert read(path, {"date": True}) == [(day - datetime.date(1970, 1, 1)).days]


@pytest.mark.parametrize("moment", ["1960-01-02 00:00", "1959-12-31 23:00", "2020-03-04 17:30"])
def test_a_sas_datetime_that_is_displayed_as_a_date_is_in_seconds(tmp_path, moment):
    since = pd.Timestamp(moment) - pd.Timestamp("1960-01-01")
    frame = pd.DataFrame({"x": [None, since.total_seconds()], "y": [0, since.days]})
    pyreadstat.write_xport(frame, path := tmp_path / "t", variable_format={"x": "DTDATE9.", "y": "DATE9."})
    day = (pd.Timestamp(moment) - pd.Timestamp("1970-01-01")).days
    assert read(path, {"date": True}) == pytest.approx([float("nan"), day], nan_ok=True)
    with Table.open(path, {"x": {"date": True}, "y": {"date": True}}, {}) as table:
        assert [(batch["x"][1], batch["y"][1]) for batch in table.batches()] == [(day, day)]


@pytest.mark.parametrize("gap", [[], [[]]])
@pytest.mark.parametrize("name", ["t.csv", "t.xlsx"])
def test_a_footnote_is_skipped_below_a_table_that_starts_in_column_b(tmp_path, name, gap):
    rows = [[None, *row] for row in (*RECORDS, *gap, ["Source: the registry"])]
    assert read(written(tmp_path / name, rows), {}) == [50, 70, 63]
    assert read(written(tmp_path / name, [*rows, ["Note: in the margin"]]), {}) == [50, 70, 63]


@pytest.mark.parametrize("name", ["t.csv", "t.xlsx"])
def test_a_long_value_of_the_first_column_is_no_footnote(tmp_path, name):
    levels = ["a", "none of the above"]
    rows = [["x", "age"], [levels[1], 50], ["a", 70], [levels[1]]]
    assert read(written(tmp_path / name, rows), {"levels": levels}) == [1, 0, 1]


@pytest.mark.parametrize("name", ["t.csv", "t.xlsx"])
@pytest.mark.parametrize(
    "summary", [[None, 241, "Total"], [4, "60,3", "<- mean"], [None, 60.25, None, "Average"], ["Mean age", 60]]
)
def test_a_summary_is_refused_wherever_its_label_is(tmp_path, name, summary):
    with pytest.raises(TableError) as caught:
        read(written(tmp_path / name, [*RECORDS, [4, 58, "b"], summary]), {})
    assert "row 6 has the sums or means" in caught.value.text


@pytest.mark.parametrize("name", ["t.csv", "t.xlsx"])
@pytest.mark.parametrize("record", [[4, 58, "total"], [9, 61, "average"], [4, 61, "north"], [4, 58, "a", "Mean", 60]])
def test_neither_a_word_nor_a_number_alone_makes_a_summary(tmp_path, name, record):
    assert read(written(tmp_path / name, [*RECORDS, record]), {}) == [50, 70, 63, record[1]]


def test_words_in_a_sheets_only_column_are_records(tmp_path):
    levels = ["a", "none of the above"]
    assert read(written(tmp_path / "t.xlsx", [[None, cell] for cell in ("x", *levels)]), {"levels": levels}) == [0, 1]


def test_a_constant_and_a_running_number_are_no_summary(tmp_path):
    rows = [["id", "x", "resection"], [1, 7, "partial"], [2, 7, "partial"], [3, 7, "total"]]
    assert read(written(tmp_path / "t.csv", rows), {}) == [7, 7, 7]


@pytest.mark.parametrize(
    ("kind", "options", "loaded"),
    [("dta", {}, 3), ("sav", {}, 3), ("sav", {"row_compress": True}, 7), ("xport", {}, 7)],
)
def test_a_file_is_read_in_chunks_if_its_rows_can_be_sought(tmp_path, monkeypatch, kind, options, loaded):
    monkeypatch.setattr(readstat, "CHUNK_CELLS", 3)
    frame = pd.DataFrame({"x": [None, None, None, 4.5, 5, None, 7]})
    getattr(pyreadstat, f"write_{kind}")(frame, path := tmp_path / "t", **options)
    assert len(next(readstat.ReadstatFile(path, kind, ["x"], TableSettings()).blocks()).rows) == loaded
    assert read(path, {}) == pytest.approx(frame.x.tolist(), nan_ok=True)
    assert read(path, {}, lastRow=5)[3:] == [4.5, 5]


@pytest.mark.parametrize(
    ("display", "unit"),
    [("DATE9.", 1), ("YYMON7.", 1), ("DATETIME20.", 86_400), ("DTDATE9.", 86_400), ("E8601DN10.", 86_400)],
)
def test_high_dates_are_read_in_the_calendar_of_sas(tmp_path, display, unit):
    """SAS has no leap day in 4000 and 8000. pyreadstat and haven have, and write 31DEC9999 as 2936549."""
    codes = {745_153: "4000-02-28", 745_154: "4000-03-01", 2_206_122: "8000-02-28", 2_206_123: "8000-03-01"}
    codes |= {2_936_547: "9999-12-31", 2_936_549: "9999-12-31"}
    for stored, shown in codes.items():
        frame = pd.DataFrame({"x": [None, (stored + 1) * unit - 1.0, 3654.0 * unit]})
        pyreadstat.write_xport(frame, path := tmp_path / "t", variable_format={"x": display})
        assert read(path, {"date": True, "missing": [shown]}) == pytest.approx([float("nan")] * 2 + [1], nan_ok=True)


@pytest.mark.parametrize(("cell", "code"), [("31DEC9999", "9999-12-31"), ("08.08.8888", "8888-08-08")])
def test_a_code_for_no_date_must_be_declared(tmp_path, cell, code):
    with pytest.raises(TableError) as caught:
        read(written(tmp_path / "t.csv", [["id", "x"], [1, "2020-01-31"], [2, cell]]), {"date": True})
    assert (
        f"row 3, column x: '{cell}' cannot be a real date; correct it, or list the code '{code}'" in caught.value.text
    )


@pytest.mark.parametrize("encoding", ["ANSI_X3.4-1968", "ISO_646.irv:1991", "ascii", "latin_1", "utf_8"])
def test_a_stata_file_takes_the_names_of_encodings_of_both_python_and_iconv(tmp_path, encoding):
    pyreadstat.write_dta(pd.DataFrame({"x": [50.0, 70.0]}), str(tmp_path / "t.dta"))
    assert read(tmp_path / "t.dta", {}, encoding=encoding) == [50, 70]
