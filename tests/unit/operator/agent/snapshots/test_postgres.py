"""What is special to PostgreSQL, with a real server. `test_servers.py` has the rest."""

import functools
import socket
import struct
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow.parquet
import pytest
from umbel_cluster import postgres
from umbel_cluster.ports import free_port
from unit.operator.agent.snapshots.querying import take

from umbel.tables.table import Table
from umbel_operator.agent.snapshots.query import export

pytestmark = pytest.mark.system

TYPED = """
CREATE TABLE typed (id bigint, dose numeric, day date, seen timestamptz, local timestamp, died bool, note text,
    level float8);
INSERT INTO typed VALUES
    (1, 2.125, '2020-02-29', '2020-06-01 00:30+02', '2020-06-01 00:30', true, 'Zoë, "5%"', 0.1),
    (9007199254740993, -12345678901234567890.0123456789, '1931-01-02', '1890-01-01 00:00Z', NULL, false, '', 1e-300),
    (NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
CREATE SEQUENCE counter;
ALTER USER research SET timezone = 'Europe/Berlin';
ALTER USER research SET datestyle = 'ISO, DMY';
"""
VALUES = {
    "id": [1, 9007199254740993, None],
    "dose": [Decimal("2.125"), Decimal("-12345678901234567890.0123456789"), None],
    "day": [date(2020, 2, 29), date(1931, 1, 2), None],
    "seen": [datetime(2020, 5, 31, 22, 30, tzinfo=UTC), datetime(1890, 1, 1, tzinfo=UTC), None],
    "local": [datetime(2020, 6, 1, 0, 30), None, None],
    "died": [True, False, None],
    "note": ['Zoë, "5%"', "", None],
    "level": [0.1, 1e-300, None],
}
AS_CSV = '''\
id,dose,day,seen,local,died,note,level
1,2.125,2020-02-29,2020-06-01 00:30:00+02,2020-06-01 00:30:00,true,"Zoë, ""5%""",0.1
9007199254740993,-12345678901234567890.0123456789,1931-01-02,1890-01-01 00:53:28+00:53:28,,false,"",1e-300
,,,,,,,
'''
ALL = "SELECT * FROM typed WHERE 'a' LIKE $$%$$ ORDER BY id -- with a comment"

Query = Callable[..., Any]


@pytest.fixture(scope="module")
def server() -> Iterator[postgres.Postgres]:
    with postgres.running() as started:
        started.sql(TYPED)
        yield started


@pytest.fixture
def password(tmp_path: Path) -> Path:
    (tmp_path / "password").write_text(postgres.PASSWORD + "\n")
    return tmp_path / "password"


@pytest.fixture
def query(server: postgres.Postgres, password: Path, tmp_path: Path) -> Query:
    return functools.partial(take, tmp_path, server.url, password_file=str(password))


@pytest.mark.parametrize("block_bytes", [1, 1 << 20])
@pytest.mark.parametrize("copy_driver", ["psycopg", "none"], ids=["by COPY", "as other databases"])
def test_parquet_has_the_values(
    query: Query, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, block_bytes: int, copy_driver: str
) -> None:
    monkeypatch.setattr(export, "BLOCK_BYTES", block_bytes)
    monkeypatch.setattr(export, "COPY_DRIVER", copy_driver)
    assert pyarrow.parquet.read_table(tmp_path / query(ALL).file).to_pydict() == VALUES


def test_csv_has_the_values(query: Query, tmp_path: Path) -> None:
    assert (tmp_path / query(ALL, "csv").file).read_text("utf-8") == AS_CSV


@pytest.mark.parametrize("format", ["parquet", "csv"])
def test_an_analysis_reads_them(query: Query, tmp_path: Path, format: str) -> None:
    snapshot = query("SELECT 1 AS ward, * FROM typed WHERE died IS NOT false ORDER BY id", format)
    columns = {"dose": {}, "died": {}, "day": {"date": True}, "seen": {"date": True}, "days": {"compute": "seen - day"}}
    with Table.open(tmp_path / snapshot.file, columns, {"timeZone": "Europe/Berlin"}) as table:
        (batch,) = table.batches(["dose", "died", "days"])
    np.testing.assert_equal(batch, {"dose": [2.125, np.nan], "died": [1, np.nan], "days": [93, np.nan]})


@pytest.mark.parametrize("zone", ["2", "UTC-2"])
def test_a_zone_without_a_name_moves_no_row_to_another_day(
    server: postgres.Postgres, password: Path, tmp_path: Path, zone: str
) -> None:
    def take_in(zone: str, text: str, format: str) -> Any:
        return take(tmp_path, f"{server.url}?options=-ctimezone={zone}", text, format, password_file=str(password))

    after_midnight = "SELECT '2020-06-01 00:30+02'::timestamptz AS seen"
    assert "?options=-ctimezone=Europe/Berlin" in take_in(zone, after_midnight, "parquet").message
    assert take_in(zone, "SELECT 1 AS ward", "parquet").rows == 1
    for snapshot in (take_in(zone, after_midnight, "csv"), take_in("Africa/Cairo", after_midnight, "parquet")):
        with Table.open(tmp_path / snapshot.file, {"seen": {"date": True}}, {"timeZone": "Europe/Berlin"}) as table:
            (batch,) = table.batches()
        assert batch["seen"].tolist() == [(date(2020, 6, 1) - date(1970, 1, 1)).days]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("SELECT * FROM absent", 'the database rejected the query: relation "absent" does not exist;'),
        ("SELECT nextval('counter')", "in a read-only transaction"),
        ("DELETE FROM typed RETURNING id", "write one SELECT"),
        ("SELECT 1; SELECT 2", "write one SELECT"),
        ("SELECT 1; -- done", "nothing after its semicolon"),
        ("SELECT 1 / (5 - n) FROM generate_series(1, 9) n", "division by zero"),
        ("SELECT * FROM typed WHERE false", "returns no rows"),
        ("SELECT * FROM typed a, typed b", "two columns named 'id'"),
        ("SELECT 'infinity'::date AS until", "the column until has a value that Parquet cannot hold"),
        ("SELECT 'NaN'::numeric AS dose", "the column dose has a value"),
        ("SELECT 1e80 AS dose", "the column dose has a value"),
    ],
)
def test_a_faulty_query(query: Query, monkeypatch: pytest.MonkeyPatch, text: str, message: str) -> None:
    monkeypatch.setattr(export, "BLOCK_BYTES", 1)
    fault = query(text)
    assert message in fault.message
    assert not fault.is_temporary


def test_an_unknown_database_is_no_outage(server: postgres.Postgres, password: Path, tmp_path: Path) -> None:
    assert not take(tmp_path, server.url + "2", ALL, password_file=str(password)).is_temporary


def test_a_missing_password_is_not_tried_again(server: postgres.Postgres, tmp_path: Path) -> None:
    fault = take(tmp_path, server.url, ALL)
    assert (fault.message.startswith("the database rejected the login"), fault.retry_seconds) == (True, None)


def test_of_several_hosts_one_may_be_down(server: postgres.Postgres, password: Path, tmp_path: Path) -> None:
    up, down = f"127.0.0.1:{server.port}", f"127.0.0.1:{free_port()}"

    def take_from(hosts: str) -> Any:
        return take(tmp_path, f"postgres://research@{hosts}/postgres?sslmode=disable", ALL, password_file=str(password))

    assert take_from(f"{down},{up}").rows == take_from(f"{up},{down}").rows == 3
    assert take_from(f"{down},{down}").is_temporary
    password.write_text("mistyped")
    for fault in (take_from(f"{down},{up}"), take_from(f"{up},{down}")):
        assert (fault.is_temporary, fault.is_unclear) == (False, True), "endless attempts could lock the account"


def test_an_outage_behind_a_pooler_is_temporary(password: Path, tmp_path: Path) -> None:
    """A stand-in answers as PgBouncer does while its database is down: the login succeeds, and a statement fails."""

    def message(kind: bytes, body: bytes) -> bytes:
        return kind + struct.pack("!I", len(body) + 4) + body

    def answer() -> None:
        with listener.accept()[0] as call:
            call.recv(4096)
            call.sendall(message(b"R", bytes(4)) + message(b"S", b"client_encoding\0UTF8\0") + message(b"Z", b"I"))
            call.recv(4096)
            call.sendall(message(b"E", b"SFATAL\0C08P01\0Mserver login has been failing\0\0"))

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        pool.submit(answer)
        url = f"postgresql://research@127.0.0.1:{listener.getsockname()[1]}/omop?sslmode=disable&gssencmode=disable"
        assert take(tmp_path, url, ALL, password_file=str(password)).is_temporary
