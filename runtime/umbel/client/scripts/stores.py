"""Where a script's checkpoints are kept: on a real silo's disk, or in a simulated silo's state.

`umbel.client.storage.checkpoints` has the formats.
"""

import contextlib
import shutil
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, MutableMapping
from pathlib import Path
from typing import Any

from umbel.client.reporting import first_task
from umbel.client.storage import checkpoints
from umbel.client.storage.tensor_files import DamagedState
from umbel.common import files
from umbel.script.checkpoint import new_folder, writing
from umbel.script.messages import Checkpoint
from umbel.script.round_history import find_history


class ScriptStore(ABC):
    """The checkpoints of one rank of a silo.

    Attributes:
        folder: The folder in which the script saves.
        keeps_tops: Whether it has a use for the checkpoint from the top of a round.
    """

    folder: Path
    keeps_tops = False

    def __init__(self, state: Path, silo: str, rank: int = 0) -> None:
        self._state = state.absolute()
        self._rank = rank
        self._temporary = self._state / f".{checkpoints.FOLDER}-{silo}-{rank}"  # for those to which no state refers

    @abstractmethod
    def add(self, state: MutableMapping[str, Any], folder: Path, wait_until_saved: Callable[[], None]) -> None:
        """Makes the checkpoint that the script is writing a part of the silo's next state."""

    def seal(self, folder: Path) -> None:  # noqa: B027
        """Makes a written checkpoint durable. Raises NotSaved."""

    def note_repeats_epoch(self, *, repeats: bool) -> None:  # noqa: B027
        """Records whether a restart would repeat the script's epoch."""

    def read_final_error(self, job_uid: str) -> str:
        """Returns the error after which an earlier process of the silo must not be resumed, or ""."""
        return ""

    def note_final_error(self, job_uid: str, text: str) -> None:  # noqa: B027
        """Records such an error."""

    def is_empty(self) -> bool:
        return not any(self.folder.glob("*"))

    def choose(self, state: Mapping[str, Any], round_: int, *, may_skip_to_top: bool) -> Checkpoint:
        """Returns the checkpoint from the top of the open round, or that of the silo's state. Raises DamagedState."""
        if checkpoints.is_packed(state):
            saved = checkpoints.unpack(state, new_folder(self._temporary if self._rank else self.folder))
        else:
            saved = checkpoints.referred_to(state[checkpoints.REFERENCE], self.folder)
            top = checkpoints.successor_of(saved.folder, round_) if may_skip_to_top else None
            if top and _is_intact(top):
                return Checkpoint(top, at_top=True)
            checkpoints.verify(saved.folder)
        return saved if may_skip_to_top else saved._replace(at_top=False)

    def note_top(self, state: Mapping[str, Any], round_: int, folder: Path) -> None:
        """Lets a restart begin with the checkpoint in ``folder``, which is from the top of this round."""
        committed = checkpoints.referred_to(state[checkpoints.REFERENCE], self.folder).folder
        if self._rank == 0 and folder != committed:
            if checkpoints.successor_of(committed, round_) is None:
                first_task.note_progress(self._state)
            with contextlib.suppress(OSError):  # the committed checkpoint is enough for a restart
                checkpoints.set_successor(committed, folder, round_)

    def remove_temporary(self) -> None:
        shutil.rmtree(self._temporary, ignore_errors=True)


class DiskCheckpoints(ScriptStore):
    """The checkpoints of a real silo, whose state only refers to them."""

    keeps_tops = True

    def __init__(self, state: Path, silo: str, rank: int = 0) -> None:
        super().__init__(state, silo, rank)
        self.folder = self._state / checkpoints.FOLDER

    def add(self, state: MutableMapping[str, Any], folder: Path, wait_until_saved: Callable[[], None]) -> None:
        state[checkpoints.PACKED] = checkpoints.NOT_PACKED

    def seal(self, folder: Path) -> None:
        with writing(folder):
            checkpoints.seal(folder)
            if (history := find_history(self.folder)).exists():
                files.sync(history)

    def note_repeats_epoch(self, *, repeats: bool) -> None:
        if self._rank == 0:
            checkpoints.note_repeats_epoch(self._state, repeats=repeats)

    def read_final_error(self, job_uid: str) -> str:
        return checkpoints.read_final_error(self._state, job_uid)

    def note_final_error(self, job_uid: str, text: str) -> None:
        checkpoints.note_final_error(self._state, job_uid, text)


class PackedCheckpoints(ScriptStore):
    """The checkpoints of a simulated silo, whose state holds the latest as bytes."""

    def __init__(self, state: Path, silo: str) -> None:
        super().__init__(state, silo)
        self.folder = self._temporary

    def add(self, state: MutableMapping[str, Any], folder: Path, wait_until_saved: Callable[[], None]) -> None:
        wait_until_saved()
        state[checkpoints.PACKED] = checkpoints.pack(folder)
        checkpoints.remove_others(folder.parent, [folder.name])


def _is_intact(folder: Path) -> bool:
    try:
        checkpoints.verify(folder)
    except DamagedState:
        return False
    return True
