"""Far cells, errors and formulas in workbooks. Values are compared with what calamine reads from the file."""

import datetime
import re
import tracemalloc
import zipfile
from xml.etree import ElementTree

import openpyxl
import pandas as pd
import pytest
import xlwt
from openpyxl.cell.rich_text import CellRichText, TextBlock
from openpyxl.cell.text import InlineFont
from openpyxl.worksheet.formula import ArrayFormula
from python_calamine import CalamineWorkbook
from unit.tables.workbooks import (
    ERROR,
    RECORDS,
    write_ods,
    write_xls,
    write_xlsb,
    write_xlsx,
)

from umbel.tables.errors import TableError
from umbel.tables.settings import TableSettings
from umbel.tables.sheets import ods
from umbel.tables.sheets.xlsx import loaded_sheet
from umbel.tables.table import Table
from umbel.tables.workbook import Workbook

CORNERS = {".xlsx": (1048575, 16383), ".ods": (1048575, 16383), ".xls": (65535, 255), ".xlsb": (1048575, 16383)}


@pytest.fixture(params=CORNERS)
def path(tmp_path, request):
    return tmp_path / f"t{request.param}"


def written(path, cells):
    {".xlsx": write_xlsx, ".ods": write_ods, ".xls": write_xls, ".xlsb": write_xlsb}[path.suffix](path, cells)
    return path


def outcome(path, **settings):
    try:
        with Table.open(path, {"x": {}}, settings) as table:
            return next(table.batches())["x"].tolist()
    except TableError as error:
        return error.text


def test_values_are_those_of_calamine_with_and_without_a_far_cell(path):
    values = [
        1,
        -0.1,
        1e-30,
        " a & ü ",
        "007",
        True,
        datetime.date(2020, 2, 29),
        datetime.datetime(1999, 1, 2, 3, 4, 5),
    ]
    cells = {(0, 0): "x"} | {(row, 0): value for row, value in enumerate(values, 1)}
    with CalamineWorkbook.from_path(written(path, cells)) as book:
        rows = loaded_sheet(book, book.sheet_names[0], merged_cells=False).to_python()
    expected = [value for (value,) in rows[1:]]
    for stray in ({}, {CORNERS[path.suffix]: 1}):
        (block,) = Workbook(written(path, cells | stray), ["x"], TableSettings()).blocks()
        assert block.cells["x"] == expected


def test_a_far_cell_is_treated_like_a_near_one(path):
    for row, column in ((6, 4), CORNERS[path.suffix]):
        for beside in ((row, column), (0, column), (2, column)):
            assert outcome(written(path, RECORDS | {beside: "z"})) == [5, 7, 4]
        assert f"row {row + 1} is separated" in outcome(written(path, RECORDS | {(row, 1): 9}))
        assert outcome(path, lastRow=4) == [5, 7, 4]


@pytest.mark.parametrize("name", ["t.xlsx", "t.ods", "t.xlsb"])
def test_far_cells_need_no_memory_for_the_space_between(tmp_path, name):
    cells = RECORDS | {(row, column): row for row in range(1, 300) for column in (1, 16383)} | {(1048575, 16383): 1}
    path = written(tmp_path / name, cells)
    assert outcome(path) == [*range(1, 300)]
    tracemalloc.start()
    try:
        outcome(path)
        assert tracemalloc.get_traced_memory()[1] < 5e6  # padded rows would take 39 MB
    finally:
        tracemalloc.stop()


def test_an_error_is_refused_unless_its_row_is_otherwise_empty(path):
    for stray in ({}, {CORNERS[path.suffix]: 1}):
        assert f"row 3, column x: '{ERROR}' is a formula error" in outcome(
            written(path, RECORDS | stray | {(2, 1): ERROR})
        )
        assert outcome(written(path, RECORDS | stray | {(4, 1): ERROR})) == [5, 7, 4]


@pytest.mark.parametrize(
    ("name", "formula"), [("t.xlsx", "=ROUND(VAR.S(B$2:B4),1)"), ("t.ods", "=QUARTILE([.B2:.B4];1)")]
)
def test_a_formula_over_its_own_column_is_no_record(tmp_path, name, formula):
    path = written(tmp_path / name, RECORDS | {(4, 0): "all", (4, 1): formula})
    assert "row 5 has a formula in column 2" in outcome(path)
    assert outcome(path, lastRow=4) == [5, 7, 4]


@pytest.mark.parametrize("row", [(4, "=AVERAGE([.B2:.B4])"), ("d", "=MAX([.B2:.B4])+1"), ("d", "=SUM([.A2:.A4])")])
def test_a_record_may_have_a_formula(tmp_path, row):
    assert outcome(written(tmp_path / "t.ods", RECORDS | {(4, 0): row[0], (4, 1): row[1]})) == [5, 7, 4, 4.5]


def test_a_workbook_that_is_cut_off_is_refused(path):
    path.write_bytes(written(path, RECORDS).read_bytes()[:600])
    assert "corrupt" in outcome(path)


def test_ods_booleans_may_be_written_as_php_writes_them(tmp_path, monkeypatch):
    monkeypatch.setitem(
        write_ods.__globals__, "ods_cell", 'office:value-type="boolean" office:boolean-value="{}">'.format
    )
    write_ods(tmp_path / "flags.ods", {(0, column): text for column, text in enumerate(["1", "", "0", "TRUE"])})
    with zipfile.ZipFile(tmp_path / "flags.ods") as archive:
        cells = ElementTree.fromstring(archive.read(ods.CONTENT)).iter(f"{ods.TABLE}table-cell")
    assert list(map(ods._value_of, cells)) == [True, False, False, True]


@pytest.mark.parametrize("far", [None, 1])
@pytest.mark.parametrize("area", ["B2:B3", "B2:C3"])
def test_a_record_that_is_merged_in_every_column_counts_once(tmp_path, area, far):
    book = openpyxl.Workbook()
    for row in [("id", "x"), (1, 5), (), (2, 7), (3,), (4, 6)]:
        book.active.append(row)
    book.active["XFD9"] = far
    for cells in ("A2:A3", area, "B4:B5"):
        book.active.merge_cells(cells)
    book.save(tmp_path / "t.xlsx")
    assert outcome(tmp_path / "t.xlsx") == [5, 7, 7, 6]


@pytest.mark.parametrize("calculated", [False, True])
def test_a_zero_in_place_of_a_result_is_refused_like_no_result(tmp_path, calculated):
    """openpyxl stores no result, and asks for a calculation as XlsxWriter does."""
    refusal = outcome(plain := written(tmp_path / "t.xlsx", RECORDS | {(2, 1): "=A3-2"}))
    with zipfile.ZipFile(plain) as source, zipfile.ZipFile(tmp_path / "zero.xlsx", "w") as target:
        for name in source.namelist():
            content = re.sub(rb"<v ?/>|<v></v>", b"<v>0</v>", source.read(name))
            target.writestr(name, content.replace(b'fullCalcOnLoad="1"', b"") if calculated else content)
    assert isinstance(refusal, str)
    assert outcome((tmp_path / "zero.xlsx").replace(plain)) == ([5, 0, 4] if calculated else refusal)


def edited(path, pattern, replacement, count=0):
    with zipfile.ZipFile(path) as source:
        parts = {name: source.read(name).decode() for name in source.namelist()}
    assert re.search(pattern, "".join(parts.values()))
    with zipfile.ZipFile(path, "w") as target:
        for name, xml in parts.items():
            target.writestr(name, re.sub(pattern, replacement, xml, count=count))
    return path


@pytest.mark.parametrize(
    "cells", [{(2, 1): "=A3"}, {(2, 0): ArrayFormula("A3:B3", "=A2:B2"), (2, 1): 0}, {(4, 0): "=A2", (4, 1): "=B2"}]
)
def test_uncalculated_formulas_are_refused_beside_a_column_with_results(tmp_path, cells):
    path, no_result = written(tmp_path / "t.xlsx", RECORDS | {(1, 2): "=1+1"} | cells), "<v ?/>|<v></v>"
    assert "without a stored result" in outcome(edited(path, no_result, "<v>2</v>", 1))
    assert "without a stored result" in outcome(edited(path, no_result, "<v>0</v>"))
    assert "without a stored result" in outcome(edited(path, 'fullCalcOnLoad="1"', 'calcMode="manual" calcOnSave="0"'))


@pytest.mark.parametrize("extent", ["A0:D5", "", "A:B", "$A$1:$B$4"])
def test_the_stated_extent_may_be_invalid(tmp_path, extent):
    assert outcome(edited(written(tmp_path / "t.xlsx", RECORDS), "A1:B4", extent)) == [5, 7, 4]


def test_the_merged_index_of_a_dataframe_costs_no_record(tmp_path):
    frame = pd.DataFrame({"x": [3, 9, 4, 8], "y": 1}, pd.MultiIndex.from_product([["a"], ["b", "c"], ["d", "e"]]))
    frame.to_excel(tmp_path / "t.xlsx")
    assert outcome(tmp_path / "t.xlsx") == [3, 9, 4, 8]


def test_a_merged_range_beyond_the_last_column_of_any_sheet_changes_nothing(tmp_path):
    merged = f'</sheetData><mergeCells><mergeCell ref="B2:{"Z" * 18}2"/></mergeCells>'
    path = written(tmp_path / "t.xlsx", RECORDS | {(30, 16000): "far"})
    assert outcome(edited(path, "</sheetData>", merged)) == [5, 7, 4]


def test_a_merged_ods_record_with_an_empty_cell_counts_once(tmp_path):
    path = written(tmp_path / "t.ods", RECORDS | {(4, 0): "", (4, 1): 6, (6, 0): 5, (6, 1): 8})
    edited(path, '(?<=value="6")|(?=><text:p></text:p>)', ' table:number-rows-spanned="2"')
    assert outcome(path) == [5, 7, 4, 6, 8]


def test_zeros_are_results_if_another_library_has_calculated_the_sheet(tmp_path):
    path, no_result = written(tmp_path / "t.xlsx", RECORDS | {(1, 2): "=1+1", (2, 1): "=A3-2"}), "<v ?/>|<v></v>"
    edited(edited(path, no_result, "<v>2</v>", 1), no_result, "<v>0</v>")
    assert outcome(edited(path, 'calcId="124519"', 'calcId="171027"')) == [5, 0, 4]


def test_false_is_a_result(tmp_path):
    path = edited(written(tmp_path / "t.xlsx", RECORDS | {(2, 1): "=A3=9"}), "<v ?/>|<v></v>", "<v>0</v>")
    assert outcome(edited(path, 'r="B3"', 'r="B3" t="b"')) == [5, 0, 4]


def test_a_formula_of_xlwt_has_no_result(tmp_path):
    assert "row 3, column x: '=…'" in outcome(written(tmp_path / "t.xls", RECORDS | {(2, 1): xlwt.Formula("A3*2")}))
    assert outcome(written(tmp_path / "t.xls", RECORDS | {(2, 1): ""}))[::2] == [5, 4]


@pytest.mark.parametrize("is_far", [False, True])
@pytest.mark.parametrize(("start", "expected"), [("12", "'12¹' is not a number"), ("m", "'m1' is not a number")])
def test_a_raised_digit_is_no_part_of_a_number(path, start, expected, is_far):
    rich = {
        ".xlsx": CellRichText(start, TextBlock(InlineFont(vertAlign="superscript"), "1")),
        ".ods": f'{start}<text:span text:style-name="T1">1</text:span>',
    }.get(path.suffix, (start, "1"))
    written(path, RECORDS | {(2, 1): rich} | ({CORNERS[path.suffix]: 1} if is_far else {}))
    if path.suffix == ".ods":
        style = f'<s:style xmlns:s="{ods.STYLE[1:-1]}" s:name="T1"><s:text-properties s:text-position="super 58%"/>'
        edited(path, "(?=<table:table )", style + "</s:style>")
    assert expected in outcome(path)


def test_a_shared_string_can_have_a_raised_digit(tmp_path):
    path = edited(written(tmp_path / "t.xlsx", RECORDS | {(2, 1): 1}), 'r="B3" t="n"', 'r="B3" t="s"')
    runs = '<r><t>12</t></r><r><rPr><vertAlign val="superscript"/></rPr><t>1</t></r>'
    with zipfile.ZipFile(path) as source, zipfile.ZipFile(tmp_path / "shared.xlsx", "w") as target:
        for name in {*source.namelist()} - {"xl/sharedStrings.xml"}:
            target.writestr(name, source.read(name))
        target.writestr("xl/sharedStrings.xml", f"<sst><si><t>id</t></si><si>{runs}</si></sst>")
    assert "'12¹' is not a number" in outcome(
        tmp_path / "shared.xlsx", names=["id", "x"], localValues={"x": {"missing": ["x"]}}
    )


def test_an_xlsb_sheet_may_have_more_cells_than_a_packed_row(tmp_path):
    cells = RECORDS | {(row, place): row + place for row in range(1, 700) for place in (0, 1)}
    assert outcome(written(tmp_path / "t.xlsb", cells)) == [*range(2, 701)]


EARLY = [datetime.date(1895, 3, 4), datetime.date(1899, 12, 28), datetime.date(1900, 3, 1)]


def days_in(path):
    with Table.open(path, {"x": {"date": True}}, {}) as table:
        return next(table.batches())["x"].astype("datetime64[D]").tolist()


@pytest.mark.parametrize("far", [False, True])
@pytest.mark.parametrize("name", ["t.xlsx", "t.xls", "t.ods"])
def test_dates_before_1900(tmp_path, name, far):
    cells = {(row, 0): value for row, value in enumerate(["x", *EARLY])} | {(0, 1): "y", (1, 1): -3}
    assert days_in(written(tmp_path / name, cells | ({(0, 250): "z", (3, 250): 1} if far else {}))) == EARLY


def test_early_dates_with_a_time_and_in_other_calendars(tmp_path):
    moments = [datetime.datetime.combine(day, datetime.time(18)) for day in EARLY]
    book = openpyxl.Workbook()
    for value in ["x", *moments]:
        book.active.append([value])
    for book.epoch in datetime.datetime(1899, 12, 30), datetime.datetime(1904, 1, 1):
        book.save(tmp_path / "t.xlsx")
        assert days_in(tmp_path / "t.xlsx") == EARLY


def test_early_dates_as_xlsxwriter_counts_them(tmp_path):
    """That library is no dependency, so the file gets its mark, and the day number that it writes."""
    path = written(tmp_path / "t.xlsx", {(0, 0): "x", (1, 0): EARLY[0]})
    edited(path, "<workbookPr", '<fileVersion appName="xl" rupBuild="4505"/><workbookPr')
    edited(path, ">-1762<", ">-1763<")
    assert days_in(path) == EARLY[:1]


def test_day_zero_is_no_date(path):
    written(path, {(0, 0): "x", (1, 0): datetime.date(1899, 12, 30), (2, 0): datetime.date(1970, 1, 3)})
    if path.suffix == ".xls":  # xlwt counts from the day after
        written(path, {(0, 0): "x", (1, 0): datetime.date(1899, 12, 31), (2, 0): datetime.date(1970, 1, 3)})
    (text := path.with_suffix(".csv")).write_text("x\n12/30/1899\n1970-01-03\n")
    column, missing = {"date": True}, {"missing": ["1899-12-30"]}
    for file in (path, text):
        with pytest.raises(TableError, match="list '1899-12-30' in"), Table.open(file, {"x": column}, {}) as table:
            next(table.batches())
        for declared, settings in ((column | missing, {}), (column, {"localValues": {"x": missing}})):
            with Table.open(file, {"x": declared}, settings) as table:
                assert str(next(table.batches())["x"].tolist()) == "[nan, 2.0]"


@pytest.mark.parametrize("name", ["t.xlsx", "t.ods"])
def test_formulas_below_the_last_record_are_refused(tmp_path, name):
    def calculated(cells):
        path = written(tmp_path / name, RECORDS | {(row, 1): "=Z1" for row in (4, 5)} | cells)
        return edited(path, "<v ?/>|<v></v>", "<v>4.5</v>") if name == "t.xlsx" else path

    for note in ({(7, 0): "Source: the registry"}, {(4, 0): " "}, {(5, 0): " "}, {}):
        assert "row 5 has only formulas" in outcome(path := calculated(note))
    assert outcome(path, lastRow=4) == [5, 7, 4]
    assert outcome(path, allRecords=True) == [5, 7, 4, 4.5, 4.5]
    for ids in ({(5, 0): 5}, {(4, 0): "=A4+1", (5, 0): "=A5+1"}):
        assert outcome(calculated(ids)) == [5, 7, 4, 4.5, 4.5]


def test_an_ods_formula_that_looks_empty_is_not_read_as_zero(tmp_path):
    path = edited(written(tmp_path / "t.ods", RECORDS | {(2, 1): "=[.Z1]"}), '"4.5">', '"0"><text:p>0</text:p>')
    assert outcome(path) == [5, 0, 4]
    assert "looks empty but stores 0" in outcome(edited(path, "<text:p>0</text:p>", "<text:p/>"))
    assert str(outcome(path, localValues={"x": {"missing": [0]}})) == "[5.0, nan, 4.0]"
