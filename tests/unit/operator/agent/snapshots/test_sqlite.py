"""The query's program with SQLite, which takes the way of every database but PostgreSQL."""

import contextlib
import hashlib
import sqlite3
import sys
from pathlib import Path

import pyarrow.parquet
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from needs import linux_only
from unit.operator.agent.snapshots.querying import ENDLESS, outcome_in, sqlite_with, take

from umbel_operator.agent.snapshots import on_disk
from umbel_operator.agent.snapshots.query import export
from umbel_operator.agent.values.snapshot_messages import SnapshotRequest

COLUMNS = (st.text(), st.integers(-(2**63), 2**63 - 1), st.floats(allow_nan=False))


@given(st.lists(st.tuples(*(st.none() | column for column in COLUMNS)), min_size=1), st.sampled_from([1, 1 << 20]))
@example([(text, None, None) for text in ("\ufeffa", "", None, "NA", 'a,"b"\r\n', " 007 ", "\n", "\0")], 1)
@settings(max_examples=30)
def test_values_arrive_as_they_are(tmp_path_factory: pytest.TempPathFactory, rows: list, block_bytes: int) -> None:
    folder = tmp_path_factory.mktemp("rows")
    url = sqlite_with(folder, "CREATE TABLE t (a, b, c)")
    with contextlib.closing(sqlite3.connect(folder / "ward.db")) as connection, connection:
        connection.executemany("INSERT INTO t VALUES (?, ?, ?)", rows)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(export, "BLOCK_BYTES", block_bytes)
        snapshot = take(folder, url, "SELECT * FROM t ORDER BY rowid")
    assert snapshot.rows == len(rows)
    assert [tuple(row.values()) for row in pyarrow.parquet.read_table(folder / snapshot.file).to_pylist()] == rows
    assert sorted(path.name for path in folder.iterdir()) == ["snapshot.parquet", "ward.db"]


def test_a_later_row_widens_a_column(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(export, "BLOCK_BYTES", 1)
    snapshot = take(tmp_path, sqlite_with(tmp_path), "VALUES (NULL), (1), (NULL), (2.5)")
    assert pyarrow.parquet.read_table(tmp_path / snapshot.file)[0].to_pylist() == [None, 1.0, None, 2.5]


def test_the_digest_covers_the_values_in_their_order_whatever_the_format(tmp_path: Path) -> None:
    url = sqlite_with(tmp_path)
    query = "SELECT age, '5% :a' AS note FROM t ORDER BY age"
    expected = b"age,note\n31,5% :a\n47,5% :a\n"
    digest = f"sha256:{hashlib.sha256(expected).hexdigest()}"
    assert take(tmp_path, url, query, "csv").digest == take(tmp_path, url, f"{query};\n").digest == digest
    assert (tmp_path / "snapshot.csv").read_bytes() == expected
    assert take(tmp_path, url, f"{query} DESC").digest != digest


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("SELEC 1", 'the database rejected the query: near "SELEC": syntax error; write one SELECT'),
        ("DELETE FROM t RETURNING age", "readonly database"),
        ("SELECT 1; DROP TABLE t", "one statement at a time"),
        ("-- nothing", "the query returns no columns"),
        ("SELECT * FROM t WHERE age > 99", "the query returns no rows"),
        ("SELECT age, age FROM t", "two columns named 'age'"),
        ("SELECT age, 1 AS AGE FROM t", "two columns named 'age'"),
        ("VALUES (1), ('one')", "the column column1 has integers and text"),
        ("VALUES (9007199254740993), (0.5)", "has floats and large integers"),
    ],
)
def test_a_faulty_query(tmp_path: Path, query: str, message: str) -> None:
    url = sqlite_with(tmp_path)
    fault = take(tmp_path, url, query)
    assert message in fault.message
    assert not fault.is_temporary
    assert take(tmp_path, url, "SELECT * FROM t").rows == 2


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("mysql+pymysql://a@127.0.0.1/b", "the database's driver is missing"),
        ("postgress://a@127.0.0.1/b", "SQLAlchemy cannot use the url"),
        ("postgresql://a@127.0.0.1:port/b", "SQLAlchemy cannot use the url"),
        ("sqlite:///absent.db", "there is no file absent.db"),
    ],
)
def test_a_faulty_url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, url: str, message: str) -> None:
    monkeypatch.setitem(sys.modules, "pymysql", None)
    assert take(tmp_path, url, "SELECT 1").message.startswith(message)
    assert not list(tmp_path.iterdir())


def test_a_missing_extra_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, export.__name__, None)
    assert "operator[database]" in take(tmp_path, sqlite_with(tmp_path), "SELECT 1").message


def test_a_missing_password_file_is_named(tmp_path: Path) -> None:
    fault = take(tmp_path, sqlite_with(tmp_path), "SELECT 1", password_file=f"{tmp_path}/absent")
    assert fault.message.startswith(f"{tmp_path}/absent cannot be read")


@linux_only
@pytest.mark.parametrize(("format", "file"), [("csv", "snapshot.csv"), ("parquet", "snapshot.part0")])
def test_a_full_disk(tmp_path: Path, format: str, file: str) -> None:
    (tmp_path / file).symlink_to("/dev/full")
    fault = take(tmp_path, sqlite_with(tmp_path), "SELECT * FROM t", format)
    assert fault.message.startswith("the snapshot cannot be written (No space left on device); free up disk space")


def test_a_query_has_a_limit_of_time(tmp_path: Path) -> None:
    on_disk.start_snapshot(tmp_path, "ward", SnapshotRequest(sqlite_with(tmp_path), ENDLESS, "csv", 1))
    assert outcome_in(tmp_path).message.startswith("the query did not finish within 1 s")
