"""The folders of trials in the agent's state directory.

trials/<name>/      like a client's folder; the names sort by the time at which the trials began
trials/<name>.lock  locked by the command that runs the trial. It counts as a client meanwhile, also while it waits.
"""

import asyncio
import contextlib
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

from umbel_operator.agent.backends.container import engine
from umbel_operator.agent.storage.directory import (
    STATE,
    TRIAL_LOCK,
    TRIALS,
    StateDirectory,
    make_removable,
)
from umbel_operator.agent.storage.locks import is_locked, locked, posix_file
from umbel_operator.agent.trials.trial import Trial


@contextlib.asynccontextmanager
async def trial_folder(trial: Trial, directory: StateDirectory) -> AsyncIterator[Path]:
    """Waits for the trial's turn, and yields its folder, which is removed afterwards. Raises OSError or EngineError."""
    name = trial.client.name
    folder = directory.path / TRIALS / name
    for parent in (directory.path, folder.parent):
        parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    remove_abandoned(directory.path)

    def count_ahead() -> int:
        clients = directory.all() if (directory.path / "clients").exists() else []
        running = sum(client.start is not None and client.report is None for client in clients)
        return running + sum(other < name for other in directory.running_trials())

    # The file gets its name only once it is locked, or another command could take it for abandoned.
    unnamed = folder.with_name(f".{name}")
    lock = folder.with_name(name + TRIAL_LOCK)
    with locked(unnamed):
        posix_file(unnamed).rename(posix_file(lock))
        unnamed.rename(lock)
        try:
            await trial.wait_for_turn(lambda: asyncio.to_thread(count_ahead))
            (folder / STATE).mkdir(mode=0o700, parents=True)
            yield folder
        finally:
            _remove(folder)


def remove_abandoned(state_dir: Path) -> None:
    """Removes what killed commands have left. Raises OSError or EngineError."""
    for lock in (state_dir / TRIALS).glob(f"*{TRIAL_LOCK}"):
        if not is_locked(lock):
            _remove(lock.with_suffix(""))


def _remove(folder: Path) -> None:
    engine.remove_container(folder)
    make_removable(folder)
    with contextlib.suppress(FileNotFoundError):
        shutil.rmtree(folder)
    lock = folder.with_name(folder.name + TRIAL_LOCK)
    for file in (posix_file(lock), lock):
        file.unlink(missing_ok=True)
