"""The readers of tables, on damaged files of each format that can be written without a license."""

import contextlib
import functools
import gzip
import io
import re
import tempfile
import zipfile
from pathlib import Path

import pandas as pd
import pyreadstat
import pytest
from fuzz.harness import EDITS, Edit, capped, damage, harness
from hypothesis import example, given
from hypothesis import strategies as st
from unit.tables.workbooks import RECORDS, write_ods, write_xls, write_xlsb, write_xlsx

from umbel.tables.errors import TableError
from umbel.tables.overview import TableOverview
from umbel.tables.settings import TableSettings
from umbel.tables.table import Table

TEXT = b'id;x;note\r\n1;5,0;"a;b"\r\n2;7;2020-01-31\r\n3;4;\r\n'
WORKBOOKS = {"xlsx": write_xlsx, "xlsb": write_xlsb, "ods": write_ods, "xls": write_xls}
FRAME = pd.DataFrame({"id": [1, 2, 3], "x": [5, 7, 4]})
OTHER_WRITERS = {
    "parquet": FRAME.to_parquet,
    "csv.zip": FRAME.to_csv,
    "dta": functools.partial(FRAME.to_stata, version=118),
    "sav": functools.partial(pyreadstat.write_sav, FRAME),
    "xpt": functools.partial(pyreadstat.write_xport, FRAME),
}
TEXTS = {"csv": TEXT, "txt": TEXT.decode().encode("utf-16"), "csv.gz": gzip.compress(TEXT, mtime=0)}
FORMATS = [*TEXTS, *WORKBOOKS, *OTHER_WRITERS]


@functools.cache
def make_valid_file(suffix: str) -> bytes:
    if suffix in TEXTS:
        return TEXTS[suffix]
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, f"table.{suffix}")
        if suffix in WORKBOOKS:
            WORKBOOKS[suffix](path, RECORDS)
        else:
            OTHER_WRITERS[suffix](path)
        return path.read_bytes()


def damage_file(valid: bytes, part: int | None, edits: list[Edit]) -> bytes:
    """Damages one ``part`` of an archive, whose checksums would hide that from the parser; None: the whole file."""
    if not valid.startswith(b"PK"):
        return damage(valid, edits)
    packed = io.BytesIO()
    with zipfile.ZipFile(io.BytesIO(valid)) as source, zipfile.ZipFile(packed, "w") as target:
        # No time gets into the archive, so that it is the same in every run.
        names = [name for name in source.namelist() if not name.startswith(("docProps", "xl/theme"))]
        for index, name in enumerate(names):
            is_hit = part is not None and part % len(names) == index
            content = damage(source.read(name), edits if is_hit else [])
            target.writestr(zipfile.ZipInfo(name), content, zipfile.ZIP_DEFLATED)
    return damage(packed.getvalue(), edits if part is None else [])


def read(folder: Path, suffix: str, content: bytes) -> list[float]:
    path = folder / f"table.{suffix}"
    path.write_bytes(content)
    with Table.open(path, {"id": {}, "x": {}}, {"encoding": "utf-16"} if suffix == "txt" else {}) as table:
        return [value for batch in table.batches() for value in batch["x"].tolist()]


@pytest.mark.parametrize("suffix", FORMATS)
def test_the_undamaged_file_is_read(tmp_path: Path, suffix: str) -> None:
    assert read(tmp_path, suffix, damage_file(make_valid_file(suffix), None, [])) == [5, 7, 4]


@pytest.mark.parametrize("suffix", FORMATS)
@harness
@given(part=st.sampled_from([None, *range(7)]), edits=EDITS)
@example(part=6, edits=[(2, None, b"\0")])  # xlsb: an empty record makes calamine panic
@example(part=6, edits=[(20182, None, b"\xdc"), (86, None, b"\n")])  # dta: pyreadstat raises IndexError
@example(part=1, edits=[(3200, 0, b"\xff" * 4), (360, 8, b"\xbd\xe1\\["), (39283, None, b"\xb6*\xd4X")])  # TypeError
@example(part=6, edits=[(2804, None, b"1e999")])  # xlsx: a cell whose place is beyond 64 bits
@example(part=None, edits=[(232, None, b"\0")])  # sav: a column without a name
def test_damaged_files(tmp_path, suffix, part, edits) -> None:
    content = damage_file(make_valid_file(suffix), part, edits)
    with contextlib.suppress(TableError):
        assert all(isinstance(value, float) for value in read(tmp_path, suffix, content))
    with contextlib.suppress(TableError):  # as `umbel table` does, which reads every column
        assert TableOverview.of_file(tmp_path / f"table.{suffix}", TableSettings(), shown=3).rows >= 0


# Offsets in an entry of a zip file's directory, by its specification.
@pytest.mark.parametrize(
    ("offset", "value"),
    [(6, 255), (8, 1), (8, 32), (10, 9), (10, 12), (10, 14)],
    ids=["version", "password", "patch", "deflate64", "bzip2", "lzma"],
)
@pytest.mark.parametrize("suffix", ["csv.zip", "xlsx", "xlsb", "ods"])
def test_a_zip_file_with_a_damaged_directory_is_refused(tmp_path: Path, suffix: str, offset: int, value: int) -> None:
    content = bytearray(make_valid_file(suffix))
    for entry in re.finditer(b"PK\x01\x02", bytes(content)):
        content[entry.start() + offset] = value
    with pytest.raises(TableError):
        read(tmp_path, suffix, bytes(content))


@pytest.mark.parametrize("suffix", ["xlsb", "ods"])
def test_a_cell_beyond_the_last_column_of_any_sheet_is_refused(tmp_path: Path, suffix: str) -> None:
    WORKBOOKS[suffix](tmp_path / "wide", {**RECORDS, (0, 2**31): "far"})
    with capped(), pytest.raises(TableError, match="which no sheet has"):
        read(tmp_path, suffix, (tmp_path / "wide").read_bytes())
