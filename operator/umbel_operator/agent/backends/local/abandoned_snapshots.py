"""Removes the snapshots that trials have left in the state directory, because their command was killed."""

from pathlib import Path

from umbel_operator.agent.snapshots import on_disk
from umbel_operator.agent.storage.directory import TRIAL_LOCK, TRIALS
from umbel_operator.agent.storage.locks import is_locked
from umbel_operator.service import logs


def remove_on_disk(state_dir: Path) -> None:
    """A command holds its trial's lock for as long as it lives. Raises OSError."""
    for lock in (state_dir / TRIALS).glob(f"*{TRIAL_LOCK}"):
        folder = lock.with_suffix("")
        if (folder / on_disk.FOLDER).exists() and not is_locked(lock):
            on_disk.remove_snapshot(folder)
            logs.info("removed the snapshot of a killed trial", name=folder.name)
