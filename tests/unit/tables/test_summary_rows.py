"""Statistics, subtotals and notes among the records. pandas computes the statistics."""

import numpy as np
import pandas as pd
import pytest

from umbel.tables import summary_rows, text_file
from umbel.tables.errors import TableError
from umbel.tables.table import Table

RANDOM = np.random.default_rng(0)
NUMBERS = pd.DataFrame({name: RANDOM.normal(mean, 9, 40).round(1) for name, mean in (("x", 60), ("y", 80), ("z", 170))})
RECORDS = [[f"P{number}", *row] for number, row in enumerate(NUMBERS.to_numpy().tolist())]
NAMED = [[name, *row[1:]] for name, row in zip(["Peru", "Chad", "Fiji", "Mali"], RECORDS, strict=False)]
FORMS = {
    "t.csv": lambda frame, path: frame.to_csv(path, index=False),
    "commas.csv": lambda frame, path: frame.to_csv(path, index=False, sep=";", decimal=","),
    "t.xlsx": lambda frame, path: frame.to_excel(path, index=False),
}


@pytest.fixture(params=FORMS)
def path(tmp_path, request):
    return tmp_path / request.param


def opened(path, rows, **settings):
    FORMS[path.name](pd.DataFrame([[*row, None, None, None][:4] for row in rows], columns=["id", *NUMBERS]), path)
    with Table.open(path, {"x": {}}, settings) as table:
        return table


def refusal(path, rows):
    with pytest.raises(TableError) as caught:
        opened(path, rows)
    assert caught.value.public == "TableAmbiguous"
    assert "`lastRow`" in caught.value.text
    assert "`allRecords: true`" in caught.value.text
    return caught.value.text


@pytest.mark.parametrize("statistic", ["mean", "median", "std", "min", "max", "count"])
def test_a_row_of_statistics_is_refused_until_the_site_declares_what_it_is(path, statistic):
    for label in (statistic, None):
        rows = [*RECORDS, [label, *NUMBERS.agg(statistic).round(2)]]
        assert "row 42 " in refusal(path, rows)
    assert (opened(path, rows, lastRow=41).rows, opened(path, rows, allRecords=True).rows) == (40, 41)


def test_overall_is_a_label_of_means(path):
    records = [row[:2] for row in RECORDS]
    assert "row 42 has the mean" in refusal(path, [*records, ["Overall", round(NUMBERS.x.mean(), 1)]])
    assert opened(path, [*records, ["Overall", 71.3]]).rows == 41  # also a surname


@pytest.mark.parametrize(
    ("label", "numbers"),
    [
        ("IQR", NUMBERS.quantile(0.75) - NUMBERS.quantile(0.25)),
        ("Variance", NUMBERS.var()),
        ("SEM", NUMBERS.sem()),
        ("Range", NUMBERS.max() - NUMBERS.min()),
    ],
)
def test_a_labeled_measure_of_spread_is_refused(path, label, numbers):
    assert "row 42 has the" in refusal(path, [*RECORDS, [label, *numbers.round(2)]])


@pytest.mark.parametrize(
    ("label", "share", "method"),
    [("Q1", 0.25, "linear"), ("75%", 0.75, "weibull"), ("Upper quartile", 0.75, "hazen"), ("1st Qu.", 0.25, "linear")],
)
def test_a_labeled_quartile_is_refused(path, label, share, method):
    numbers = np.quantile(NUMBERS, share, axis=0, method=method)
    assert "row 42 has the quartile" in refusal(path, [*RECORDS, [label, *numbers.round(2)]])
    assert opened(path, [*RECORDS, [label, *(numbers + 2)]]).rows == 41


def test_a_quarter_of_a_year_may_have_the_value_of_a_quartile(path):
    rows = [*(["Q2", row[1]] for row in RECORDS), ["Q3", NUMBERS.x.quantile(0.75)]]
    assert opened(path, rows).rows == 41


def test_means_need_no_other_sign(path):
    assert "row 42 has the mean" in refusal(path, [*RECORDS, ["P40", *NUMBERS.mean().round(2)]])


@pytest.mark.parametrize(("label", "start"), [("Subtotal", 0), (None, 0), ("North", 0), ("Subtotal", 7), (None, 7)])
def test_a_subtotal_in_the_middle_is_refused(path, label, start):
    rows = [*RECORDS[:12], [label, *NUMBERS[start:12].sum().round(1)], *RECORDS[12:]]
    assert "row 14 has the sum of the rows above it in x, y, z" in refusal(path, rows)


@pytest.mark.parametrize("statistic", ["median", "std", "min"])
def test_rows_that_have_left_the_memory_still_count(tmp_path, monkeypatch, statistic):
    monkeypatch.setattr(text_file, "CHUNK", 50)
    monkeypatch.setattr(summary_rows, "RECENT_ROWS", 10)
    assert "row 42 has the" in refusal(tmp_path / "t.csv", [*RECORDS, [statistic, *NUMBERS.agg(statistic)]])
    assert opened(tmp_path / "t.csv", RECORDS, lastRow=20).rows == 19


@pytest.mark.parametrize("row", [["Max", NUMBERS.x.max(), 80, 170], ["P40", *NUMBERS.max()], [None, 61, 75, 180]])
def test_a_record_may_resemble_a_summary(path, row):
    assert opened(path, [*RECORDS, row]).rows == 41


@pytest.mark.parametrize(
    ("records", "text"),
    [(RECORDS, "Provisional"), (RECORDS, "n=40"), (NAMED, "*estimated"), (NAMED, "Republic of the Congo")],
)
def test_a_text_that_could_be_a_note_is_neither_counted_nor_dropped(path, records, text):
    assert f"row {len(records) + 2} has only {text!r}" in refusal(path, [*records, [text]])
    assert opened(path, [*records, [text]], allRecords=True).rows == len(records) + 1


def test_a_bare_name_is_a_record_and_a_marked_note_is_not_and_both_are_shown(path):
    table = opened(path, [*NAMED, ["Togo"], ["Source: our registry"]])
    assert table.rows == 5
    assert table.facts["rows with only a text"].startswith("from row 6")
    assert table.facts["footnotes"].startswith("from row 7")


def test_nothing_below_the_last_row_is_parsed(tmp_path):
    (path := tmp_path / "t.csv").write_text('Title\nx,y\n1,2\n3,4\n"open, quote\n1,2,3\n')
    NUMBERS.to_parquet(tmp_path / "t.parquet")
    assert [Table.open(it, {"x": {}}, {"lastRow": 4}).rows for it in (path, tmp_path / "t.parquet")] == [2, 4]
    with pytest.raises(TableError, match="the header is row 2"):
        Table.open(path, {"x": {}}, {"lastRow": 2})


@pytest.mark.parametrize(
    "groups",
    [["control"] * 40 + ["75%"] * 2, ["second quartile"] * 40 + ["third quartile"], [*["P1", "C2"] * 20, "P75"]],
)
def test_a_group_may_be_named_like_a_quartile(path, groups):
    values = [*NUMBERS.x, *[NUMBERS.x.quantile(0.75)] * 2]
    assert opened(path, [[*row] for row in zip(groups, values, strict=False)]).rows == len(groups)
