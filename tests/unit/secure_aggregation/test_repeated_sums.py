"""All sums of one round that a server could unmask are equal, through partial updates, absences and crashes."""

import itertools
from pathlib import Path

import pytest

from umbel.secure_aggregation.unmasking_journal import UnmaskingJournal

from .curious_server import CHECKPOINT, Curious

STEPS = ("begin", "all_keys", "your_shares", "survivors", "signatures")
CRASHES = [*itertools.product(("UPDATES", "TRAINING_METRICS", "EVALUATION_METRICS"), STEPS), CHECKPOINT]


@pytest.mark.parametrize("crash", CRASHES, ids=" ".join)
@pytest.mark.parametrize(("steps", "leaves"), [((2, None), True), ((None, 2), True), ((2, 1), False)], ids=str)
def test_all_sums_of_a_round_are_equal(crash, steps, leaves: bool, tmp_path: Path) -> None:
    assert Curious(tmp_path, crash, steps, leaves=leaves).count_different_sums() == 1


def test_they_differ_if_a_silo_notes_only_the_sums_that_it_helps_to_unmask(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(UnmaskingJournal, "note_upload", lambda *_: None)
    assert Curious(tmp_path, CHECKPOINT, (2, None), leaves=True).count_different_sums() == 2


def test_an_update_that_was_never_unmasked_does_not_bind_the_next_one(tmp_path: Path) -> None:
    played = Curious(tmp_path, ("UPDATES", "survivors"), (2, None), leaves=True)
    played.run()
    assert played.board.rounds[-1]["full"] == 6


def test_the_commit_does_not_wait_for_the_metrics_of_a_silo_that_has_left(tmp_path: Path) -> None:
    played = Curious(tmp_path, CHECKPOINT, (2, None), leaves=True)
    played.run()
    assert played.checkpoint_times == [0, 0]  # on the virtual clock
    assert "loss" in played.board.rounds[-1]["train"]
    assert played.board.rounds[-1].get("examples") is None, "the loss lacks a silo"
    assert "MetricWithheld" not in played.core.engine.view(0.0).warnings, "its code is not at fault"
