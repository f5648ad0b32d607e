"""Files whose cells have types give the same columns as a CSV file would."""

import datetime
import sys

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet
import pyreadstat
import pytest

from umbel.tables.errors import TableError
from umbel.tables.table import Table


def read(path, columns, **settings):
    with Table.open(path, columns, settings) as table:
        (batch,) = table.batches()
    return {name: [None if np.isnan(it) else it for it in values.tolist()] for name, values in batch.items()}


@pytest.mark.parametrize("dtype", [np.float16, np.float32, np.float64])
def test_a_narrow_float_is_the_decimal_that_was_stored(tmp_path, dtype):
    stored = pa.array(np.array([0.7, 0.1, 99.9, np.nan, 32768], dtype), from_pandas=True)
    pyarrow.parquet.write_table(pa.table({"f": stored}), path := tmp_path / "t.parquet")
    columns = {"f": {"missing": [99.9]}, "high": {"compute": "f >= 0.7"}, "listed": {"compute": "f in [0.1]"}}
    assert read(path, columns) == {
        "f": [0.7, 0.1, None, None, 32768],
        "high": [1, 0, None, None, 1],
        "listed": [0, 1, None, None, 0],
    }


def test_a_missing_code_that_float32_cannot_hold(tmp_path):
    pyarrow.parquet.write_table(pa.table({"f": np.float32([99999999, 1])}), path := tmp_path / "t.parquet")
    assert read(path, {"f": {"missing": [99999999]}}) == {"f": [None, 1]}


DAYS = [datetime.date(1970, 1, 3), None, datetime.date(1969, 12, 31)]
FRAME = pd.DataFrame({"dose": [0.7, None, 0], "arm": ["a", "b", ""], "seen": DAYS, "unused": 1.0})
COLUMNS = {"dose": {}, "arm": {"levels": ["a", "b"]}, "seen": {"date": True}}
EXPECTED = {"dose": [0.7, None, 0], "arm": [0, 1, None], "seen": [2, None, -1]}


def stata(version):
    frame = FRAME.astype({"dose": np.float32, "seen": "datetime64[ns]"})
    return lambda path: frame.to_stata(path, version=version, convert_dates={"seen": "td"})


WRITERS = {
    "old.dta": stata(114),
    "new.dta": stata(118),
    "t.sav": lambda path: pyreadstat.write_sav(FRAME.fillna({"dose": -9}), path, missing_ranges={"dose": [-9]}),
    "t.zsav": lambda path: pyreadstat.write_sav(FRAME, path, compress=True),
    "t.xpt": lambda path: pyreadstat.write_xport(FRAME, path, file_format_version=5),
}


@pytest.mark.parametrize("name", WRITERS)
def test_sas_stata_and_spss(tmp_path, monkeypatch, name):
    WRITERS[name](path := tmp_path / name)
    assert read(tmp_path, COLUMNS) == EXPECTED
    path.write_bytes(path.read_bytes()[: -30 if name == "t.xpt" else 200])
    with pytest.raises(TableError, match="cannot be read"):
        read(path, COLUMNS)
    WRITERS[name](path)
    monkeypatch.setitem(sys.modules, "pyreadstat", None)
    with pytest.raises(TableError) as caught:
        read(path, COLUMNS)
    assert "pip install pyreadstat" in caught.value.text


@pytest.mark.parametrize("version", [5, 8])
def test_a_transport_file_that_is_cut_off_within_a_row_is_refused(tmp_path, version):
    """A row has 24 bytes, so the 101 rows fill 31 records of 80 bytes, of which the last has 56 bytes of padding."""
    frame = pd.DataFrame({"a": np.arange(101) + 1.0, "b": 2.0, "c": 3.0})
    pyreadstat.write_xport(frame, path := tmp_path / "t.xpt", file_format_version=version)
    whole = path.read_bytes()
    assert read(path, {"a": {}})["a"] == frame["a"].tolist()
    for records_left in (29, 28, 2, 1):
        path.write_bytes(whole[: -80 * (31 - records_left)])
        with pytest.raises(TableError, match="is truncated"):
            read(path, {"a": {}})


@pytest.mark.parametrize("version", [5, 8])
def test_a_transport_file_with_two_datasets_is_refused(tmp_path, version):
    """PROC COPY writes a whole library: three records about it, and then each dataset with its own headers."""
    pyreadstat.write_xport(pd.DataFrame({"a": [1.0, 2.0]}), path := tmp_path / "t.xpt", file_format_version=version)
    path.write_bytes(path.read_bytes() + path.read_bytes()[3 * 80 :])
    with pytest.raises(TableError, match="has several datasets"):
        read(path, {"a": {}})


@pytest.mark.parametrize("encoding", ["latin-1", "latin_1", "latin1", "iso-8859-1", "windows_1252", "iso8859_15"])
def test_an_encoding_may_be_spelled_as_in_python(tmp_path, encoding):
    pd.DataFrame({"town": ["Zürich", "Bern"]}).to_stata(path := tmp_path / "t.dta", version=114)  # in Latin-1
    assert read(path, {"town": {"levels": ["Bern", "Zürich"]}}, encoding=encoding) == {"town": [1, 0]}


def test_a_folder_of_parts_is_one_table_that_must_not_change(tmp_path):
    FRAME[:2].to_parquet(tmp_path / "part-0.parquet")
    FRAME.iloc[2:, ::-1].to_parquet(tmp_path / "part-1.parquet")
    (tmp_path / "_SUCCESS").touch()
    assert read(tmp_path, COLUMNS) == EXPECTED
    with Table.open(tmp_path, COLUMNS) as table:
        FRAME[["dose"]].to_parquet(tmp_path / "part-2.parquet")
        with pytest.raises(TableError, match="has changed"):
            table.batches()
    with pytest.raises(TableError, match="have different columns"):
        read(tmp_path, COLUMNS)


def test_partitions_are_columns(tmp_path):
    FRAME.assign(arm=["A/1", "B", None]).to_parquet(tmp_path / "t.parquet", partition_cols=["arm"])
    arm = {"arm": {"levels": ["A/1", "B"]}}
    assert read(tmp_path, COLUMNS | arm) == EXPECTED
    assert read(tmp_path, arm) == {"arm": EXPECTED["arm"]}


def test_files_that_could_be_versions_are_parts_only_if_the_site_says_so(tmp_path):
    for name in ("march", "april"):
        FRAME.to_parquet(tmp_path / f"{name}.parquet")
    with pytest.raises(TableError, match="set `format: parquet`"):
        read(tmp_path, COLUMNS)
    assert read(tmp_path, COLUMNS, format="parquet")["dose"] == 2 * EXPECTED["dose"]


def test_dates_as_sas_and_stata_export_them(tmp_path):
    (tmp_path / "t.csv").write_text("id,seen\n1,03JAN1970\n2,1-feb-1970\n3,31 Dec 1969\n")
    assert read(tmp_path, {"seen": {"date": True}}) == {"seen": [2, 31, -1]}
