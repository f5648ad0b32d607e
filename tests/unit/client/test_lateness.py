"""A client counts the deadlines that it has missed in a row, where its agent can read them."""

import logging
from pathlib import Path

import pytest

from umbel.client.reporting.lateness import FILE, Lateness, MissedDeadlines, parse_lateness, read_lateness


def test_a_round_counts_once_although_its_seconds_come_later(tmp_path: Path) -> None:
    lateness = Lateness(tmp_path)
    lateness.missed(1, evaluation=False, allowed_seconds=20, needed_seconds=None)
    lateness.missed(2, evaluation=False, allowed_seconds=20, needed_seconds=None)
    assert read_lateness(tmp_path) == {
        "training": MissedDeadlines(count=2, round=2, allowed_seconds=20, needed_seconds=None)
    }
    lateness.missed(2, evaluation=False, allowed_seconds=20, needed_seconds=45.5)
    assert read_lateness(tmp_path) == {
        "training": MissedDeadlines(count=2, round=2, allowed_seconds=20, needed_seconds=45.5)
    }


def test_a_task_in_time_ends_only_the_series_of_its_kind(tmp_path: Path) -> None:
    lateness = Lateness(tmp_path)
    lateness.missed(1, evaluation=False, allowed_seconds=20, needed_seconds=45)
    lateness.missed(1, evaluation=True, allowed_seconds=15, needed_seconds=16)
    lateness.in_time(evaluation=False)
    assert {task: missed.count for task, missed in read_lateness(tmp_path).items()} == {"training": 0, "evaluation": 1}


def test_a_silo_that_is_never_late_writes_nothing(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.INFO):
        Lateness(tmp_path).in_time(evaluation=False)
    assert not caplog.text
    assert not list(tmp_path.iterdir())


def test_a_restarted_client_counts_on_and_repeats_the_count_in_its_new_log(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    Lateness(tmp_path).missed(1, evaluation=False, allowed_seconds=20, needed_seconds=45)
    caplog.clear()
    with caplog.at_level(logging.INFO):
        restarted = Lateness(tmp_path)
    assert parse_lateness(caplog.text.encode()) == {
        "training": MissedDeadlines(count=1, round=1, allowed_seconds=20, needed_seconds=45)
    }
    restarted.missed(2, evaluation=False, allowed_seconds=20, needed_seconds=44)
    assert read_lateness(tmp_path)["training"].count == 2


@pytest.mark.parametrize(
    "text", [b"", b"\xff\x00", b"lateness task=training missed=2", b"lateness task=x missed=1 round=1 allowed=1.0"]
)
def test_a_damaged_file_counts_as_none(tmp_path: Path, text: bytes) -> None:
    (tmp_path / FILE).write_bytes(text)
    assert read_lateness(tmp_path) == {}
