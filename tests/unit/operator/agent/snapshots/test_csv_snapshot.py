"""A CSV snapshot is read with the types that its columns had in the database, here a real SQLite."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from unit.operator.agent.silo import site_file
from unit.operator.agent.snapshots.querying import sqlite_with, take

from umbel.tables import snapshot_csv
from umbel.tables.errors import TableError
from umbel.tables.table import Table
from umbel_operator.agent.values.snapshot_messages import decode_outcome, encode_outcome
from umbel_operator.agent.values.snapshot_state import with_snapshot


def read(folder: Path, values: str, column: dict[str, Any], format: str = "csv", **settings: Any) -> list[float]:
    """Returns the first column of the rows ``values``, as a client would read it."""
    snapshot = decode_outcome(encode_outcome(take(folder, sqlite_with(folder, ""), f"VALUES {values}", format)))
    site = with_snapshot(site_file(datasets={"named": {}}), "named", snapshot)
    with pytest.MonkeyPatch.context() as patch:
        for name, value in site.datasets["named"].env.items():
            patch.setenv(name, value)
        with Table.open(folder / snapshot.file, {"column1": column}, settings) as table:
            return [value for batch in table.batches() for value in batch["column1"].tolist()]


@pytest.mark.parametrize("format", ["csv", "parquet"])
@pytest.mark.parametrize(
    ("values", "column", "settings", "expected"),
    [
        ("(3.251, '0,5'), (2.751, '0,7')", {}, {}, [3.251, 2.751]),
        ("(3.251, 'x')", {}, {"decimal": ","}, [3.251]),
        ("('0,5', 3.251), ('1,500', 2.5)", {}, {}, [0.5, 1.5]),
        ("(1, 'a'), (NULL, NULL), (2, 'b')", {}, {}, [1, np.nan, 2]),
        ("(1), (NULL), (NULL)", {}, {}, [1, np.nan, np.nan]),
        ("(1, 'a'), (2, 'b'), (4, 'c'), (8, 'd'), (15, 'Total')", {}, {}, [1, 2, 4, 8, 15]),
        ("('P1', 1), ('Note: see the chart', NULL)", {"levels": ["P1"], "other": True}, {}, [0, 1]),
        ("('a;b;c'), ('column1'), ('\"x\"' || char(10) || 'y')", {"levels": ["a;b;c"], "other": True}, {}, [0, 1, 1]),
    ],
    ids=["thousandfold", "decimal", "text", "empty row", "one column", "total", "footnote", "header"],
)
def test_nothing_is_guessed(
    tmp_path: Path, format: str, values: str, column: dict[str, Any], settings: dict[str, Any], expected: list[float]
) -> None:
    np.testing.assert_equal(read(tmp_path, values, column, format, **settings), expected)


@pytest.mark.parametrize("format", ["csv", "parquet"])
def test_numbers_prove_nothing_about_a_column_of_text(tmp_path: Path, format: str) -> None:
    with pytest.raises(TableError, match="set `decimal`"):
        read(tmp_path, "('1.500', 2.5)", {}, format)


def test_numbers_among_text_keep_their_point(tmp_path: Path) -> None:
    np.testing.assert_equal(read(tmp_path, "(3.251), ('0,5'), ('NA'), (NULL)", {}), [3.251, 0.5, np.nan, np.nan])


def test_a_row_is_never_cut(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_csv, "CHUNK", 1)
    assert read(tmp_path, "(1, 'a' || char(10) || '\"' || char(10) || '7,b'), (2, '')", {}) == [1, 2]


def test_a_snapshot_of_0_7_0_is_read_without_types() -> None:
    stored = '{"file": "snapshot.csv", "digest": "sha256:ab", "rows": 2, "taken_at": "", "query_digest": "cd"}'
    site = with_snapshot(site_file(datasets={"named": {}}), "named", decode_outcome(stored))
    assert site.datasets["named"].env == {"UMBEL_SNAPSHOT_DIGEST": "sha256:ab"}
