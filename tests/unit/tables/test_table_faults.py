"""A faulty table gets one message in the silo. The hub gets a reason, and nothing from the file."""

import gzip
import os
import subprocess
import sys
from dataclasses import replace

import numpy as np
import openpyxl
import pytest

from umbel.sdk.context import Dataset
from umbel.sdk.questions import QuestionContext
from umbel.tables import text_file
from umbel.tables.errors import TableError
from umbel.tables.settings import TableSettings
from umbel.tables.table import Table, table_of

COLUMNS = {"age": {}, "sex": {"levels": ["f", "m"]}}


def refusal(path, **settings):
    with pytest.raises(TableError) as caught:
        Table.open(path, COLUMNS, settings)
    return caught.value


@pytest.mark.parametrize("chunk", [1, text_file.CHUNK])
@pytest.mark.parametrize(
    ("content", "public", "text"),
    [
        ("Title\n\nage,sex\n1,f\n\nSecret,m\n", "NotANumber (age)", "row 6, column age: 'Secret' is not a number"),
        ("age,sex\n1,f\ninf,m\n", "NotANumber (age)", "row 3, column age: 'inf'"),
        ("age,sex\n10²,f\n", "NotANumber (age)", "'10²'"),
        ("age,sex\n(3),f\n", "NotANumber (age)", "minus sign before"),
        ("age,sex\n1,f\n2,Secret\n", "UnknownLevel (sex)", "row 3, column sex: 'Secret' is not one of the levels f, m"),
        ("age,Secret\n1,f\n", "ColumnMissing (sex)", "there is no column 'sex'; the table has 'age', 'Secret'"),
        ("ages,sex\n1,f\n", "ColumnMissing (age)", "set `localNames: {age: ages}`"),
        ("63,Secret\n1,f\n", "ColumnMissing (age, sex)", "set `names` if the file has no header"),
        ("age,sex,age\n1,f,2\n", "TableAmbiguous", "columns 1 and 3 are both named 'age'"),
        ("age;sex\n1.500;f\n2;m\n", "TableAmbiguous (age)", "row 2, column age: '1.500' is 1.5 or 1500; set `decimal`"),
        ('age,sex\n"1,500",f\n', "TableAmbiguous (age)", "'1,500' is 1500 or 1.5"),
        ("age;sex\n1,5;f\n2.5;m\n", "TableAmbiguous (age)", "'2.5' does not fit: the decimal mark is ',', as in '1,5'"),
        ("id,age,sex\na,1,f\nb,2,m\nTotal,3,\n", "TableAmbiguous", "row 4 starts with 'Total'"),
        ("id,age,sex\na,1,f\nb,2,m\nTotal,3,\nn,2,\n", "TableAmbiguous", "row 4 starts with 'Total'"),
        ("id,age,sex\na,1,f\nb,3,m\nn,2,\nMean,2,\nSD,1.4,\nMax,3,\n", "TableAmbiguous", "row 5 starts with 'Mean'"),
        ("ward,age,sex\nA,1,f\nA Total,1,\nB,2,m\nB Total,2,\n", "TableAmbiguous", "row 3 starts with 'A Total'"),
        ("ward,age,sex\nA,1,f\nA,2,m\nTotal A,3,\n", "TableAmbiguous", "row 4 starts with 'Total A'"),
        ("age\tsex\n1\t50\tm\n2\t60\tf\n", "TableUnreadable", "If the first cells are row names"),
        ('"sex","age"\n"f",1,5\n"m",2,5\n', "TableUnreadable", "row 2 ends with cell 3"),
        ("age,sex\n" + "2.5,f\n" * 10 + "25,\n", "TableAmbiguous", "row 12 has the sum of the rows above it in age"),
        ("age,sex\n1,f\n#DIV/0!,m\n", "NotANumber (age)", "row 3, column age: '#DIV/0!' is a formula error"),
        ("id,age,sex\na,1,f\nSecond ward\nb,2,m\n", "TableAmbiguous", "row 3 has only 'Second ward'"),
        ("sex,age\nf,1\nm,2,5\n", "TableUnreadable", "row 3 ends with cell 3, but there are 2 columns"),
        ("sex,age\nf,1,5\nm,2,5\n", "TableUnreadable", "row 2 ends with cell 3"),
        (
            "age,sex\n1,f\n2",
            "TableUnreadable",
            "row 3 ends with cell 1, but there are 2 columns; is the row truncated?",
        ),
        ('age,sex,x\n1,f,"a\n2,m,b\n', "TableUnreadable", "row 2 has an unclosed or misplaced quote"),
        ('age,sex,x\n1,f,"a\n2,m,"b\n3,m,c\n', "TableUnreadable", "row 2 has an unclosed or misplaced quote"),
        ('age,sex,x\n1,f,a\n2,m,"b\n', "TableUnreadable", "row 3 has an unclosed or misplaced quote"),
        ("\n", "TableUnreadable", "the file is empty"),
        (b"\x89PNG\r\n\x1a\n\0\0\0\r", "TableUnreadable", "line 1 is not utf-8 text; save the table as CSV"),
        (b"\0\0\0\x18ftyp", "TableUnreadable", "this is not CSV, TSV, Parquet or xlsx"),
        ("age,sex\n1,f\n".encode("utf-16-le"), "TableUnreadable", "set `encoding: utf-16-le`"),
        (b"PAR1 and no more", "TableUnreadable", "the file is corrupt"),
        (b"PK\x03\x04 and no more", "TableUnreadable", "the file is corrupt"),
        (b"\x1f\x8b\x08\0", "TableUnreadable", "the file is corrupt"),
        (b"age,sex\n1,\x81\n", "TableUnreadable", "set `encoding`"),
    ],
)
def test_the_message_names_the_cause(tmp_path, monkeypatch, chunk, content, public, text):
    monkeypatch.setattr(text_file, "CHUNK", chunk)
    path = tmp_path / "t.csv"
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    error = refusal(path)
    assert error.public == public
    assert str(error).startswith(f"{path}: ")
    assert text in str(error)


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_one_byte_that_is_not_utf_8_is_refused_with_its_line_which_stays_in_the_silo(tmp_path, end):
    """Taking this file for Windows-1252 would turn every Zürich into ZÃ¼rich."""
    lines = ["age,sex,town", *["1,f,Zürich \ufffd"] * 5000, ""]
    (tmp_path / "t.csv").write_bytes(end.join(lines).encode() + b"2,m,5 \xb5g")
    error = refusal(tmp_path / "t.csv")
    assert "line 5002 is not utf-8 text" in error.text
    assert "cp1252 or utf-16" in error.text
    assert error.public == "TableUnreadable"


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
@pytest.mark.parametrize(
    ("mark", "written", "declared", "needed"),
    [
        ("\ufeff", "utf-8", "cp1252", "utf-8"),
        ("\ufeff", "utf-8", "utf-16-le", "utf-8"),
        ("\ufeff", "utf-16-le", "cp1252", "utf-16"),
        ("\ufeff", "utf-16-be", "utf-16-le", "utf-16"),
        ("\ufeff", "utf-32-le", "utf-16", "utf-32"),
        ("", "utf-16-le", "utf-16", "utf-16-le"),
    ],
)
def test_the_byte_order_mark_must_agree_with_the_encoding(tmp_path, pack, mark, written, declared, needed):
    path = tmp_path / "t.csv"
    path.write_bytes(pack(f"{mark}id,age,sex\nä,1,f\n".encode(written)))
    error = refusal(path, encoding=declared)
    assert error.public == "TableUnreadable"
    assert f"set `encoding: {needed}`" in error.text
    assert Table.open(path, COLUMNS, {"encoding": needed}).rows == 1


@pytest.mark.parametrize("encoding", ["UTF8", "utf-16-le", "UTF-16BE"])
def test_a_byte_order_mark_that_agrees_is_no_part_of_the_header(tmp_path, encoding):
    (tmp_path / "t.csv").write_bytes('\ufeff"age","sex"\n1,f\n'.encode(encoding))
    assert Table.open(tmp_path / "t.csv", COLUMNS, {"encoding": encoding}).rows == 1


def test_a_category_named_total_is_no_footer(tmp_path):
    (tmp_path / "t.csv").write_text("resection,age,sex\n" + "total,60,f\npartial,70,m\n" * 3)
    assert Table.open(tmp_path, COLUMNS, {}).rows == 6


def test_a_last_number_that_is_a_sum_by_chance_is_a_record(tmp_path):
    for ages in ([1, 2, 3, 6], [0] * 20 + [1, 1], [1, -1] * 10 + [1, 1], [0] * 20):
        (tmp_path / "t.csv").write_text("age,sex\n" + "".join(f"{age},f\n" for age in ages))
        assert Table.open(tmp_path, COLUMNS, {}).rows == len(ages)


def workbook(folder, *rows):
    book = openpyxl.Workbook()
    sheet = book.create_sheet("Data")
    for row in [["Register"], ["age", "sex", "bmi"], [1, "f", "#REF!"], *rows]:
        sheet.append([None] * 26 + row)
    book.save(folder / "t.xlsx")
    return folder / "t.xlsx"


@pytest.mark.parametrize(
    ("row", "public", "text"),
    [
        (["#DIV/0!", "m"], "NotANumber (age)", "row 4, column age: '#DIV/0!' is a formula error"),
        ([2, "#NAME?"], "UnknownLevel (sex)", "row 4, column sex: '#NAME?' is a formula error"),
        (["=AA3+1", "m"], "NotANumber (age)", "row 4, column age: '=…' is a formula without a stored result"),
    ],
)
def test_an_error_in_a_workbook_is_no_missing_value(tmp_path, row, public, text):
    with pytest.raises(TableError) as caught:
        Table.open(workbook(tmp_path, row), COLUMNS | {"sex": {"levels": ["f", "m"], "other": True}})
    assert (caught.value.public, text in caught.value.text) == (public, True)


def test_errors_that_mean_missing_and_those_below_the_last_record(tmp_path):
    path = workbook(tmp_path, ["#N/A", "m"], ["#NUM!", "m"], ["#DIV/0!", None, "#DIV/0!"])
    with Table.open(path, {"age": {"missing": ["#NUM!"]}}) as table:
        (batch,) = table.batches()
    np.testing.assert_equal(batch["age"], [1, np.nan, np.nan])


def test_a_local_name_stays_in_the_silo(tmp_path):
    (tmp_path / "t.csv").write_text("age,sex\n1,f\n")
    error = refusal(tmp_path, localNames={"age": "Alter"})
    assert (error.public, "'Alter'" in error.text) == ("ColumnMissing (age)", True)


def test_a_path_must_lead_to_one_table(tmp_path):
    assert "No such file" in refusal(tmp_path / "t.csv").text
    assert "the folder has no CSV" in refusal(tmp_path).text
    for name in ("a.csv", "b.csv"):
        (tmp_path / name).write_text("age,sex\n1,f\n")
    assert "several tables (a.csv, b.csv)" in refusal(tmp_path).text


def test_two_sheets_with_the_columns_need_a_choice(tmp_path):
    book = openpyxl.Workbook()
    for rows, sheet in enumerate((book.create_sheet("May"), book.create_sheet("June")), 1):
        for row in [["age", "sex"], *[[1, "f"]] * rows]:
            sheet.append(row)
    book.save(tmp_path / "t.xlsx")
    assert "the sheets 'May', 'June' could each be the table; set `sheet`" in refusal(tmp_path).text
    assert "there is no sheet 'July'" in refusal(tmp_path, sheet="July").text
    assert Table.open(tmp_path, COLUMNS, {"sheet": "june"}).rows == 2


def test_a_column_that_is_not_on_offer_is_refused_under_any_name(tmp_path):
    assert refusal(tmp_path / "never opened", columns=["Age"]).public == "ColumnNotOffered (sex)"
    settings = TableSettings(columns=["age"], local_names={"age": "Alter"}, allow_exact_results=True)
    assert settings.refusal({"columns": {"years": {"from": "age"}}}) is None
    assert "does not offer hiv; it offers age" in settings.refusal({"columns": {"age": {"from": "hiv"}}})
    assert "does not offer Alter" in settings.refusal({"columns": {"Alter": {}}})
    assert "allowTrees" in settings.refusal({"columns": {"age": {}}, "steps": [{"trees": {"target": "age"}}]})


def test_a_table_that_changes_stops_the_job_also_across_a_restart(tmp_path):
    path = tmp_path / "t.csv"
    path.write_text("age,sex\n1,f\n")
    ctx = QuestionContext(dataset=Dataset("a", path), analysis={"columns": COLUMNS}, state_dir=tmp_path / "state")
    table = table_of(ctx)
    os.utime(path, (1, 1))
    assert table_of(ctx) is table
    assert table_of(replace(ctx, cache={})).rows == 1
    path.write_text("age,sex\n2,f\n")
    for read in (table.batches, lambda: table_of(ctx), lambda: table_of(replace(ctx, cache={}))):
        with pytest.raises(TableError, match="has changed since the job began") as caught:
            read()
        assert caught.value.public == "TableChanged"


def test_the_settings_need_no_extra():
    script = "import sys, umbel.tables.settings, umbel.cli.table; sys.exit('pyarrow' in sys.modules)"
    subprocess.run([sys.executable, "-c", script], check=True)
