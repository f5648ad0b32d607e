"""The short notices that a silo leaves for the console of `umbel run`, with the place in the user's code."""

import json
import sys
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from umbel.client.reporting import notices
from umbel.client.reporting.notices import CODE, METRIC, Notice, Notices
from umbel.common.contracts import failure_report


def test_each_problem_is_reported_once(tmp_path: Path) -> None:
    own = Notices(tmp_path)
    assert own.tell(METRIC, "accuracy is 83", "accuracy clipped")
    assert not own.tell(METRIC, "accuracy is 84", "accuracy clipped")
    found, end = notices.read(tmp_path)
    assert found == [Notice(METRIC, "accuracy clipped", "accuracy is 83")]
    own.tell(CODE, "two\nlines")
    assert notices.read(tmp_path, end)[0] == [Notice(CODE, "two lines", "two lines")]


def test_code_that_fails_in_a_new_way_each_round_does_not_fill_the_disk(tmp_path: Path) -> None:
    own = Notices(tmp_path)
    for number in range(1000):
        own.tell(CODE, f"{number} " + "x" * 100_000)
    assert (tmp_path / notices.FILE).stat().st_size < 200 * 1024


def test_a_line_that_is_still_being_written_is_read_later(tmp_path: Path) -> None:
    line = json.dumps(["code", "a", "a"]).encode()
    (tmp_path / notices.FILE).write_bytes(line + b"\n" + line[:5])
    found, end = notices.read(tmp_path)
    assert (len(found), end) == (1, len(line) + 1)


def test_a_missing_state_directory_is_ignored(tmp_path: Path) -> None:
    assert Notices(tmp_path / "gone").tell(CODE, "a")
    assert notices.read(tmp_path / "gone") == ([], 0)


def test_an_exception_is_reported_with_its_place_in_the_users_code() -> None:
    def fit() -> None:
        json.loads("{")

    try:
        fit()
    except ValueError as error:
        told, about = notices.raised(error)
    assert told.startswith("the client's code raised JSONDecodeError: Expecting property name")
    assert told.endswith("in fit)")
    assert "(test_notices.py, line " in told
    assert about.startswith("JSONDecodeError test_notices.py, line ")


class Mute(Exception):
    def __str__(self) -> str:
        raise ValueError


def test_an_exception_is_reported_with_its_cause_even_if_it_has_no_text() -> None:
    error = Mute()
    error.__cause__ = KeyError("lr")
    assert notices.raised(error)[0] == "the client's code raised Mute, because of KeyError: 'lr'"


def test_the_place_is_not_in_an_installed_package() -> None:
    with pytest.raises(np.linalg.LinAlgError) as caught:
        np.linalg.inv(np.zeros((2, 2)))
    assert "(test_notices.py, line " in notices.raised(caught.value)[0]


@pytest.mark.parametrize(
    ("framework", "error", "reason", "remedy"),
    [
        ("jax", RuntimeError("RESOURCE_EXHAUSTED: Out of memory while trying"), "Memory", "use smaller batches"),
        ("jax", ValueError("RESOURCE_EXHAUSTED: Out of memory while trying"), "Memory", "use smaller batches"),
        ("torch", RuntimeError("CUDA error: out of memory\nSearch for"), "Memory", "use smaller batches"),
        ("torch", RuntimeError("CUDA error: CUBLAS_STATUS_ALLOC_FAILED when"), "Memory", "use smaller batches"),
        ("torch", RuntimeError("CUDA error: device-side assert triggered"), "Code", "CUDA_LAUNCH_BLOCKING=1"),
        ("torch", RuntimeError("the note says CUDA error: out of memory"), "Code", "RuntimeError: the note"),
    ],
)
def test_a_gpus_failure_without_a_type_of_its_own_is_recognized(monkeypatch, framework, error, reason, remedy):
    monkeypatch.setitem(sys.modules, framework, sys.modules.get(framework, SimpleNamespace()))
    assert failure_report.reason_of(error) == reason
    assert remedy in notices.raised(error)[0][:100]


def test_the_remedy_for_a_full_gpu_fits_into_a_notice(monkeypatch):
    """A class stands in for torch's, whose messages have over 500 characters."""
    full = type("OutOfMemoryError", (RuntimeError,), {})
    monkeypatch.setitem(sys.modules, "torch.cuda", SimpleNamespace(OutOfMemoryError=full))
    text, _ = notices.raised(full("CUDA out of memory. " * 30))
    assert "use smaller batches" in text[:100]
