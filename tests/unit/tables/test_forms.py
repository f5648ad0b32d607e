"""A table gives the same values in every form in which people save it."""

import csv
import gzip
import io
from decimal import Decimal

import numpy as np
import openpyxl
import pandas as pd
import pyarrow as pa
import pyarrow.parquet
import pytest

from umbel.tables import store, text_file
from umbel.tables.errors import TableError
from umbel.tables.table import Table

COLUMNS = {
    "mass": {"from": "body_mass", "missing": [-9]},
    "heavy": {"from": "body_mass", "above": 1000, "missing": [-9]},
    "town": {"levels": ["Zürich", "Bern", "NA"]},
    "grade": {"levels": [1, 2, 10]},
}
ROWS = [
    ["id", "body_mass", "town", "grade", "remark"],
    ["a", 1500, "Bern", 1, "tall, 5'10\""],
    ["b", 2.125, "Zürich", 10, ""],
    ["c", "", "", "", ""],
    ["d", -0.5, "NA", 2, "x"],
    ["e", -9, "Bern", 1, ""],
]
NAN = np.nan
EXPECTED = {
    "mass": [1500, 2.125, NAN, -0.5, NAN],
    "heavy": [1, 0, NAN, 0, NAN],
    "town": [1, 0, NAN, 2, 1],
    "grade": [0, 2, NAN, 1, 0],
}


def text(rows=ROWS, **dialect):
    out = io.StringIO()
    csv.writer(out, **{"lineterminator": "\n", **dialect}).writerows(rows)
    return out.getvalue()


def read(path, columns=COLUMNS, **settings):
    with Table.open(path, columns, settings) as table:
        batches = list(table.batches())
    return {name: np.concatenate([batch[name] for batch in batches]) for name in columns}


def with_row_names(delimiter):
    """As from R's write.table."""
    rows = [ROWS[0][:4], *([str(number), *row[:4]] for number, row in enumerate(ROWS[1:], 1))]
    return text(rows, delimiter=delimiter, quoting=csv.QUOTE_NONNUMERIC).replace('""', "NA", 1)


CLEAN, SEMICOLONS = text(), text(delimiter=";")
FORMS = {
    "clean": CLEAN,
    "tabs": text(delimiter="\t"),
    "decimal commas": SEMICOLONS.replace(".", ","),
    "a point for thousands before any decimal comma": SEMICOLONS.replace(".", ",").replace("1500", "1.500"),
    "a comma for thousands": CLEAN.replace("1500", '"1,500"'),
    "a space for thousands": CLEAN.replace("1500", "1\xa0500"),
    "BOM": CLEAN.encode("utf-8-sig"),
    "gzip": gzip.compress(CLEAN.encode()),
    "CR": text(lineterminator="\r"),
    "no last newline": CLEAN.rstrip("\n"),
    "all quoted": text(quoting=csv.QUOTE_ALL),
    "spaces": text(delimiter=" "),
    "row names and spaces": with_row_names(" "),
    "row names and tabs": with_row_names("\t"),
    "row names and commas": with_row_names(","),
    "title rows": "sep=;\nTown;;;;\nExport, of May\n\n" + SEMICOLONS,
    "empty rows": CLEAN.replace("\nb", "\n\n,,,,\n  \nb") + ",,,,\n\n",
    "footnote": CLEAN + "Source: our register,,,,\n",
    "two files in one": text([*ROWS[:3], ROWS[0], *ROWS[3:]]),
    "another header": CLEAN.replace("body_mass,town", " Body Mass ,TOWN"),
    "levels as floats": CLEAN.replace("Bern,1,", "Bern,1.0,").replace(",10,", ",1e1,"),
    "levels typed freely": CLEAN.replace("Bern", " BERN\0").replace("ü", "u\u0308").replace(",10,", ",１０,"),
    "marks for missing": CLEAN.replace("c,,,", "c,?,n/a,NULL"),
    "minus sign": CLEAN.replace("-", "−"),
    "a delimiter after each row": text([ROWS[0], *([*row, ""] for row in ROWS[1:])]),
    "a delimiter after the header": text([[*ROWS[0], ""], *ROWS[1:]]),
    "a value of several lines": CLEAN.replace(",x", ',"one\nf,1,Bern,1,\nthree"'),
    "a long value of several lines": CLEAN.replace(",x", ',"' + "a note, with commas\n" * 10_000 + '"', 1),
    "a stray quote": CLEAN.replace(",x", ',12" long'),
}


@pytest.mark.parametrize("chunk", [1, 40, text_file.CHUNK])
@pytest.mark.parametrize("form", FORMS)
def test_text_needs_no_setting(tmp_path, monkeypatch, form, chunk):
    monkeypatch.setattr(text_file, "CHUNK", chunk)
    content = FORMS[form]
    (tmp_path / "t.csv").write_bytes(content.encode() if isinstance(content, str) else content)
    np.testing.assert_equal(read(tmp_path / "t.csv"), EXPECTED)


@pytest.mark.parametrize(
    ("encoding", "remedy"),
    [("cp1252", "` .* cp1252 or utf-16"), ("utf-16", ": utf-16`"), ("utf-16-le", "` .* cp1252 or utf-16")],
)
def test_another_encoding_is_read_only_if_it_is_declared(tmp_path, encoding, remedy):
    (tmp_path / "t.csv").write_bytes(text(delimiter="\t", lineterminator="\r\n").encode(encoding))
    np.testing.assert_equal(read(tmp_path / "t.csv", encoding=encoding), EXPECTED)
    with pytest.raises(TableError, match=f"set `encoding{remedy}"):
        read(tmp_path / "t.csv")


def test_settings_give_names_and_encoding(tmp_path):
    (tmp_path / "t.data").write_bytes(text(ROWS[1:], delimiter=";").replace(".", ",").encode("cp850"))
    names = ["id", "Gewicht", "town", "grade", "remark"]
    found = read(tmp_path, names=names, localNames={"body_mass": "Gewicht"}, encoding="cp850")
    np.testing.assert_equal(found, EXPECTED)


@pytest.mark.parametrize(
    ("content", "settings", "expected"),
    [
        ("x\n1,5\n2\n", {}, [1.5, 2]),
        ("x,y\n1.500,a\n", {}, [1.5]),
        ("x;y\n1.500;a\n", {"decimal": ","}, [1500]),
        ("x;y\n1.500;a\n", {"decimal": "."}, [1.5]),
        ("x,y\nTRUE,a\nfalse,b\n", {}, [1, 0]),
        ('"x"\n"a b" 0.5\n"c, d" 2\n', {}, [0.5, 2]),
        ("x\n1 500\n2 500\n", {}, [1500, 2500]),
        ("x;y\n３７．８;a\n", {}, [37.8]),
        ("y x\na 0.1\n", {"delimiter": " "}, [0.1]),
    ],
)
def test_numbers(tmp_path, content, settings, expected):
    (tmp_path / "t.csv").write_text(content, "utf-8")
    assert read(tmp_path / "t.csv", {"x": {}}, **settings)["x"].tolist() == expected


def test_other_collects_the_undeclared_levels(tmp_path):
    (tmp_path / "t.csv").write_text(CLEAN, "utf-8")
    found = read(tmp_path / "t.csv", {"grade": {"levels": [2], "other": True}})
    np.testing.assert_equal(found["grade"], [1, 1, NAN, 0, 1])


def test_a_workbook_with_a_cover_sheet_a_title_and_numbers_as_text(tmp_path):
    book = openpyxl.Workbook()
    book.active.append(["Read me"])
    sheet = book.create_sheet("Data")
    for row in [["Register"], [], *ROWS[:4], [], ["d", "-0,5", "NA", "2"], ROWS[5]]:
        sheet.append([None, *row])
    book.save(tmp_path / "t.xlsx")
    np.testing.assert_equal(read(tmp_path / "t.xlsx"), EXPECTED)


def test_a_merged_cell_holds_for_each_of_its_rows(tmp_path):
    book = openpyxl.Workbook()
    for row in [["town", "x"], [], ["Bern", 1], [None, 2], [None, 3], ["Zürich", 4]]:
        book.active.append(row)
    for cells in ("A1:A2", "A3:A4"):
        book.active.merge_cells(cells)
    book.save(tmp_path / "t.xlsx")
    np.testing.assert_equal(read(tmp_path / "t.xlsx", {"town": COLUMNS["town"]})["town"], [1, 1, NAN, 0])


def test_codes_that_are_text_are_not_merged_as_numbers(tmp_path):
    (tmp_path / "t.csv").write_text("code\n250.1\n250.10\n401.0\n7\n")
    with pytest.raises(TableError, match=r"row 3, column code: '250.10' equals the level '250.1' only as a number"):
        read(tmp_path / "t.csv", {"code": {"levels": ["250.1"], "other": True}})
    codes = {"code": {"levels": ["250.1", "250.10", "401", "007"]}}
    assert read(tmp_path / "t.csv", codes)["code"].tolist() == [0, 1, 2, 3]
    assert read(tmp_path / "t.csv", {"code": {"levels": [250.1], "other": True}})["code"].tolist() == [0, 0, 1, 1]


@pytest.mark.parametrize("kind", [pa.float64(), pa.float32(), pa.decimal128(9, 3), pa.string(), pa.string_view()])
def test_parquet(tmp_path, kind):
    masses = pa.array([it and Decimal(it) for it in ("1500", "2.125", None, "-0.5", "-9")])
    columns = {
        "Body_Mass": masses.cast(pa.string()).cast(kind),
        "town": pa.array(["Bern", "Zürich", None, "NA", "Bern"]).dictionary_encode(),
        "grade": pa.array([1, 10, None, 2, 1], pa.int8()),
    }
    pyarrow.parquet.write_table(pa.table(columns), tmp_path / "t.parquet", row_group_size=2)
    np.testing.assert_equal(read(tmp_path / "t.parquet"), EXPECTED)


def test_codes_are_compared_in_the_stored_type(tmp_path):
    pyarrow.parquet.write_table(pa.table({"x": pa.array([0.1, 99.9, 0.2], pa.float32())}), tmp_path / "t.parquet")
    columns = {"x": {"missing": [99.9], "above": 0.1}, "y": {"from": "x", "levels": [0.2, 0.1], "missing": [99.9]}}
    np.testing.assert_equal(read(tmp_path / "t.parquet", columns), {"x": [0, NAN, 1], "y": [1, NAN, 0]})


def test_a_large_table_is_parsed_once_and_keeps_every_bit(tmp_path, monkeypatch):
    monkeypatch.setattr(store, "IN_MEMORY", 1000)
    monkeypatch.setattr(text_file, "CHUNK", 100_000)
    frame = pd.DataFrame({"x": np.random.default_rng(0).normal(size=40_000), "n": np.arange(40_000) + 2**24 - 35_000})
    frame.to_csv(tmp_path / "t.csv", index=False)
    with Table.open(tmp_path / "t.csv", {"x": {}, "n": {}}) as table:
        monkeypatch.delattr(text_file.TextFile, "blocks")
        for _ in range(2):
            batches = [pd.DataFrame(batch) for batch in table.batches()]
            assert [len(it) for it in batches] == [store.BATCH_ROWS, 40_000 - store.BATCH_ROWS]
            np.testing.assert_array_equal(pd.concat(batches), frame)
