"""A cell's value depends on the file, and not on the other columns of the job."""

import itertools
import random

import pandas as pd
import pytest

from umbel.tables import text_file
from umbel.tables.errors import TableError
from umbel.tables.table import Table

KINDS = [["2.150", "7"], ["2,150", "7"], ["2.150", "0.5"], ["2.150", "0,5"], ["0.5", "0,5"], ["2.150", "1.200.300"]]
WRITERS = {
    "commas.csv": lambda frame, path: frame.to_csv(path, index=False),
    "semicolons.csv": lambda frame, path: frame.to_csv(path, index=False, sep=";"),
    "t.parquet": lambda frame, path: frame.to_parquet(path),
    "t.xlsx": lambda frame, path: frame.to_excel(path, index=False),
    "t.dta": lambda frame, path: frame.to_stata(path, write_index=False),
}


def read(path, columns):
    """Returns the values of each column, or None if the table is ambiguous."""
    try:
        with Table.open(path, columns, {"allRecords": True}) as table:
            return [[value for batch in table.batches() for value in batch[name]] for name in columns]
    except TableError as error:
        if error.reason != "TableAmbiguous":
            raise
        return None


@pytest.mark.parametrize("name", WRITERS)
def test_all_jobs_that_read_a_column_read_it_alike(tmp_path, monkeypatch, name):
    chance, path, seen = random.Random(0), tmp_path / name, set()
    for _ in range(20):
        monkeypatch.setattr(text_file, "CHUNK", chance.choice([1, 1000]))
        WRITERS[name](pd.DataFrame({it: chance.sample(chance.choice(KINDS), 2) for it in "abc"}), path)
        columns = {"a": {}, "b": {}, "c": chance.choice([{}, {"levels": [chance.choice([2.15, 2150])], "other": True}])}
        first = {}
        for names in [*"abc", *itertools.permutations("abc", 2), "abc"]:
            for column, values in zip(names, read(path, {it: columns[it] for it in names}) or (), strict=False):
                assert first.setdefault(column, values) == values
        seen.update(first.get("a", [None]), first.get("b", [None]))
    assert seen >= {2.15, 2150, None}


@pytest.mark.parametrize("name", WRITERS)
@pytest.mark.parametrize(
    ("declared", "others", "costs"),  # between commas, between semicolons, and without a delimiter
    [
        ({}, {"weight": ["60", "62,5"], "day": ["01.02.2020", ""]}, (None, 2150, None)),
        ({}, {"diagnosis": ["250.01", ""]}, (2.15, None, None)),
        ({}, {"weight": ["60", "62,5"], "diagnosis": ["250.01", ""]}, (None, None, None)),
        ({}, {"weight": ["60.5", "62,5"]}, (None, None, None)),
        ({}, {"wards": ["1,2", "1,2,3"]}, (None, None, None)),
        ({}, {"wards": ["1,2", "12,3"]}, (None, None, None)),
        ({}, {"wards": ["1,2", "3"], "potassium": ["3,9", "4,4"]}, (None, 2150, None)),
        ({}, {"height": ["1,8", "1,72"]}, (None, 2150, None)),
        ({"dose": ["1,2", "3"]}, {}, (2150, 2150, 2150)),
        ({"weight": ["60", "62,5"]}, {}, (2150, 2150, 2150)),
        ({"weight": ["60", "62.5"]}, {}, (2.15, 2.15, 2.15)),
        ({"weight": ["60", "62,5"]}, {"diagnosis": ["250.01", "V45.1"]}, (2150, 2150, 2150)),
        ({"weight": ["60", "62,5"]}, {"diagnosis": ["250.01", ""]}, (None, 2150, None)),
        ({"weight": ["60", "62.5"]}, {"wards": ["1,2", "3"]}, (2.15, None, None)),
    ],
)
def test_other_columns_decide_if_the_delimiter_or_the_job_confirms_them(tmp_path, name, declared, others, costs):
    WRITERS[name](pd.DataFrame({"cost": ["2.150", "900"], **declared, **others}), tmp_path / name)
    found = read(tmp_path / name, {it: {} for it in ("cost", *declared)})
    assert (found and found[0][0]) == costs[min(list(WRITERS).index(name), 2)]


@pytest.mark.parametrize("chunk", [1, 1000])
@pytest.mark.parametrize(
    ("text", "columns"),
    [
        ("cost;weight\n1.500;60\n2.150;61\n1.5;62,5\n", {"cost": {}, "weight": {}}),
        ("cost;weight\n1.5;60\n2.150;61\n900;62,5\n", {"cost": {}, "weight": {}}),
        ("dose;weight\n1.5;60\n1.500;62,5\n", {"dose": {"levels": [1.5, 1500]}, "weight": {}}),
        ("cost;diagnosis\n2.150;250.01\n", {"cost": {}, "diagnosis": {"levels": ["250.01", "401.9"]}}),
        ('weight,diagnosis\n"2,150",250.01\n', {"weight": {}}),
        ("dose;wards\n1.000;1,2\n2.000;3\n", {"dose": {"levels": [1, 2], "other": True}}),
        ("weight\n1,500\n2,150\n", {"weight": {}}),
    ],
)
def test_a_typo_a_code_or_an_absent_delimiter_decides_nothing(tmp_path, monkeypatch, chunk, text, columns):
    monkeypatch.setattr(text_file, "CHUNK", chunk)
    (tmp_path / "t.csv").write_text(text)
    assert read(tmp_path / "t.csv", columns) is None
