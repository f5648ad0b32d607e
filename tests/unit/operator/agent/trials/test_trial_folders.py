"""The agent removes what a killed trial has left, and nothing of a trial that runs."""

from pathlib import Path

from umbel_operator.agent.storage.directory import TRIAL_LOCK, TRIALS
from umbel_operator.agent.storage.locks import locked
from umbel_operator.agent.trials.folders import remove_abandoned


def test_a_trial_is_removed_with_its_lock_files_once_nobody_holds_the_lock(tmp_path: Path) -> None:
    folder = tmp_path / TRIALS / "one"
    folder.mkdir(parents=True)
    with locked(folder.with_suffix(TRIAL_LOCK)):
        remove_abandoned(tmp_path)
        assert folder.exists()
    remove_abandoned(tmp_path)
    assert list(folder.parent.iterdir()) == []
