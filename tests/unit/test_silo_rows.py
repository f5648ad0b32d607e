"""What is said about a silo that fails: its reason, its exception, its row, and the warnings."""

import errno
import json
import sys
from pathlib import Path
from types import ModuleType

import numpy as np
import pytest

from umbel.common.contracts.failure_report import Failure
from umbel.errors import UmbelError
from umbel.report.silos import silos_section
from umbel.status.decoder import decode_status
from umbel.status.silos import SiloRow, warnings


class WrongColumns(UmbelError):
    failure = "Data"


def raised_in(file: Path, source: str) -> BaseException:
    try:
        exec(compile(source, str(file), "exec"), {"json": json, "np": np, "UmbelError": UmbelError})
    except BaseException as error:
        return error.with_traceback(error.__traceback__ and error.__traceback__.tb_next)  # without this file
    raise AssertionError("nothing was raised")


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("\n{}['Ada Patient']", Failure("Code", "KeyError in client.py, line 2")),
        ("def f():\n    json.loads('Ada')\nf()", Failure("Code", "JSONDecodeError in client.py, line 2")),
        ("raise RuntimeError('out of memory')", Failure("Code", "RuntimeError in client.py, line 1")),
        ("bytearray(1 << 62)", Failure("Memory", "MemoryError in client.py, line 1")),
        (f"raise OSError({errno.ENOMEM}, 'mmap')", Failure("Memory", "OSError in client.py, line 1")),
        ("raise ValueError from MemoryError()", Failure("Memory", "ValueError in client.py, line 1")),
        (
            "try:\n    1 / 0\nexcept Exception as e:\n    raise UmbelError('Ada') from e",
            Failure("Code", "ZeroDivisionError in client.py, line 2"),
        ),
    ],
)
def test_a_failure_has_the_type_and_the_line_but_not_the_message(
    tmp_path: Path, source: str, expected: Failure
) -> None:
    assert Failure.of(raised_in(tmp_path / "client.py", source)) == expected


def test_an_exception_of_umbel_declares_its_reason() -> None:
    assert Failure.of(WrongColumns("age")) == Failure("Data", "WrongColumns")


def test_an_installed_client_is_the_jobs_code(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    package = ModuleType("study")
    package.__path__ = [str(tmp_path / "site-packages" / "study")]
    monkeypatch.setitem(sys.modules, "study", package)
    error = raised_in(tmp_path / "site-packages" / "study" / "data.py", "{}[1]")
    assert Failure.of(error).exception == "KeyError"
    assert Failure.of(error, "study.client:app").exception == "KeyError in data.py, line 1"


@pytest.mark.parametrize("given", [None, 3, [], {"state": [], "failure": {}, "rounds": "3", "exception": "KeyError"}])
def test_an_invalid_row_is_unknown(given: object) -> None:
    assert SiloRow.read(given) == SiloRow("", "Unknown")
    assert Failure.read(given) is None


def test_a_row_is_one_bounded_line_of_text() -> None:
    row = SiloRow.read({"name": "a", "state": "Ended", "failure": "Code", "exception": "x\x1b[2J\n\u202e" + "y" * 999})
    assert row.exception.startswith("x [2J y")
    assert len(row.exception) <= 200
    assert SiloRow.read(row.as_json()) == row
    assert "rounds" not in row.as_json()


def test_a_status_gives_a_row_for_each_listed_silo() -> None:
    failed = {"name": "b", "state": "Ended", "failure": "Memory", "rounds": "None"}
    status = {"silos": [failed, {"name": "unlisted"}, 7]}
    assert decode_status({"phase": "Failed", **status}).rows_of("ab") == [
        SiloRow("a", "Unknown"),
        SiloRow("b", "Ended", "Memory", rounds="None"),
    ]
    assert decode_status({"phase": "Failed", "silos": 3}).rows_of("a") == [SiloRow("a", "Unknown")]


def test_warnings_name_the_silo_the_cause_and_the_remedy() -> None:
    rows = [
        SiloRow("a", "Ended", rounds="All"),
        SiloRow("b", "Ended", rounds="Some"),
        SiloRow("c", "Ended", "Code", "KeyError in client.py, line 12", "None"),
        SiloRow("d", "Connected", "Memory"),
        SiloRow("e", "ApprovalPending", rounds="None"),
        SiloRow("f", "ApprovalPending"),
    ]
    code, memory, pending = warnings(rows)
    assert code.startswith("the job's code failed in c (KeyError in client.py, line 12), and the job ended without its")
    assert memory.startswith("d ran out of memory or had a process killed; if there is no other cause, use smaller")
    assert pending.startswith("the job ended without e: the approval was still pending; ask")


def test_warnings_about_many_silos_are_short() -> None:
    (only,) = warnings(SiloRow(f"s{n}", "Ended", "Code", f"KeyError in a.py, line {n}") for n in range(500))
    assert only.startswith("the job's code failed in s0, s1, s2, s3, s4 and 495 more; ")


@pytest.mark.parametrize(
    ("failure", "code", "cell"), [("", "", "–"), ("Data", "", "Data"), ("Data", "SingleClass", "SingleClass")]
)
def test_the_report_names_the_most_specific_cause_of_a_failure(failure: str, code: str, cell: str) -> None:
    (page,) = silos_section([SiloRow("north", "Connected", failure=failure, rounds="Some", code=code)])
    assert f"<td>north</td><td>Connected</td><td>Some</td><td>{cell}</td>" in page
