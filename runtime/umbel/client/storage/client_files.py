"""Stores a silo's state on disk so that it advances with the server's rounds, and at the end the final model.

A training leaves a pending state, with a random receipt that goes to the server with the update. When a later message
names that receipt as committed in round r, the pending state becomes generation r. Otherwise it is never used. So a
refusal, an abandoned attempt, a lost acknowledgement or a restart leaves no trace. Generation 0 comes from `initial`.

A state may be several times as large as the model. So its file is mapped, and only what a task uses is read.
"""

import contextlib
import re
import secrets
from collections.abc import Iterator, Mapping
from pathlib import Path

import xxhash
from safetensors import SafetensorError, safe_open

from umbel.client.channel.requests import TaskRequest
from umbel.client.storage import checkpoints
from umbel.client.storage.best_personal import BestPersonal
from umbel.client.storage.tensor_files import DamagedState, remove_unfinished, write_tensors
from umbel.common import files
from umbel.common.contracts.continued_job import EarlierJob
from umbel.core import silo_state
from umbel.core.silo_state import State
from umbel.script.messages import Checkpoint
from umbel.script.round_history import find_history
from umbel.tensors.file_format import arrays_in, bytes_of
from umbel.tensors.layout import FILE_METADATA, Array

KEPT = 2  # generations, because a server whose newest checkpoint is damaged goes back by one round
PENDING = "private-pending.safetensors"
BEST = "best-private.safetensors"
CONTINUED = "continued"  # exists once the state of an earlier job has been taken over


def _state_files(directory: Path) -> Iterator[tuple[Path, str]]:
    """Yields each file with its generation, or with "pending"."""
    for path in sorted(directory.iterdir() if files.exists(directory) else ()):
        match = re.fullmatch(r"private-(\d{6,}|pending)\.safetensors", path.name)
        if match:
            yield path, match[1]


def _write_state(path: Path, state: State, metadata: Mapping[str, str]) -> None:
    write_tensors(path, state, {**metadata, "digest": _digest(state)})


def _read_state(path: Path) -> State:
    """Maps a state file copy-on-write, so the arrays can be changed without changing the file."""
    return dict(sorted(arrays_in(path, "c").items()))


def _read_metadata(path: Path) -> dict[str, str]:
    """Reads the metadata of a safetensors file.

    Raises:
        DamagedState: The file is corrupt.
    """
    try:
        with safe_open(str(path), framework="numpy") as file:
            return dict(file.metadata() or {})
    except SafetensorError:
        raise DamagedState(path) from None


def _digest(state: State) -> str:
    digest = xxhash.xxh3_128()
    for name in sorted(state):
        digest.update(name.encode())
        digest.update(bytes_of(state[name]))
    return digest.hexdigest()


def _script_checkpoint(path: Path) -> Path | None:
    """Returns the folder to which the state in this file refers."""
    checkpoint = _read_reference(path)
    return checkpoint.folder if checkpoint else None


def _read_reference(path: Path) -> Checkpoint | None:
    try:
        _read_metadata(path)  # checks the header
        reference = _read_state(path)[silo_state.USER + checkpoints.REFERENCE]
        return checkpoints.referred_to(reference, path.parent / checkpoints.FOLDER)
    except KeyError, ValueError, DamagedState:  # it has none, or is damaged, which is found if it is ever used
        return None


class ClientFiles:
    """The files in which one silo keeps its state for one job.

    Files that another job has left in ``directory`` are removed. ``receipt`` is the receipt of the silo's last update,
    or 0 if there was none. All methods raise OSError or DamagedState.
    """

    def __init__(self, directory: Path, job_uid: str) -> None:
        self.directory = directory
        self.receipt = 0
        self.best_personal = BestPersonal(directory, job_uid)
        self._uid = job_uid
        self._generations: set[int] = set()
        self._pending: str | None = None  # the task that has left the pending state
        self._unchecked: set[str] = set()  # the digests of files that were found here, until their first use
        remove_unfinished(directory)
        earlier = EarlierJob.from_environment()
        if earlier is not None and not files.exists(directory / CONTINUED):
            self._take_over(earlier)
        for path, generation in _state_files(directory):
            self._register_file(path, generation)

    def _take_over(self, earlier: EarlierJob) -> None:
        """Copies the state of the job that this one continues. The server has that job's receipts."""
        for path, _ in _state_files(earlier.state):
            metadata = _read_metadata(path)
            if metadata.get("job_uid") != earlier.uid:
                continue
            metadata |= {"job_uid": self._uid, "task": "earlier"}
            write_tensors(self.directory / path.name, _read_state(path), metadata)
            folder = _script_checkpoint(path)
            if folder and files.exists(folder):
                checkpoints.copy(folder, self.directory / checkpoints.FOLDER)
        with contextlib.suppress(FileNotFoundError):
            history = find_history(earlier.state / checkpoints.FOLDER)
            files.replace(self.directory / history.name, history.read_bytes(), durable=True)
        self.best_personal.take_over(earlier)
        files.replace(self.directory / CONTINUED, earlier.uid.encode(), durable=True)

    def _register_file(self, path: Path, generation: str) -> None:
        """Takes note of a state that an earlier process has left, or removes it if it is another job's."""
        try:
            metadata = _read_metadata(path)
        except DamagedState:
            if path.name == PENDING:  # without its receipt, nobody can tell whether it counts
                raise
            self._generations.add(int(generation))  # `_read` raises if it is ever used
            return
        if metadata.get("job_uid") != self._uid:
            path.unlink()
            return
        if "digest" in metadata:  # the files of 0.4.0 have none
            self._unchecked.add(metadata["digest"])
        self.receipt = int(metadata.get("receipt", 0))
        if path.name == PENDING:
            self._pending = metadata["task"]
        else:
            self._generations.add(int(generation))

    @property
    def is_new(self) -> bool:
        return not self._generations

    def begin(self, private: State) -> None:
        self._keep_generation(0, private)

    def state_for(self, task: TaskRequest) -> State:
        """Takes over what the server has committed, and returns the state that belongs to the task's model.

        It also removes the generations that are no longer needed. Of 3, 7, 8 and 9, a task on version 9 whose best
        round is 4 keeps 8 and 9, and 3 for the best model.
        """
        if self._pending is not None and task.receipt == self.receipt:
            (self.directory / PENDING).replace(self._path(task.committed_round))
            files.sync(self.directory)
            self._generations.add(task.committed_round)
            self._pending = None
        self.best_personal.follow(task.best_round)
        usable = self._generations_up_to(task.version)
        # Under secure aggregation, a job that goes on before a closing round does not reuse that round's number.
        if task.train and not task.closing_round and usable and self._is_closing(usable[-1]):
            usable.pop()
        # If the server has gone back beyond all generations, the oldest one is the closest.
        wanted = set(usable[-KEPT:] or sorted(self._generations)[:1])
        if task.best_round is not None:
            wanted.update([generation for generation in usable if generation <= task.best_round][-1:])
        for generation in self._generations - wanted:
            self._path(generation).unlink(missing_ok=True)
        self._generations = wanted
        return self._read(max(wanted)) if wanted else {}

    def _is_closing(self, generation: int) -> bool:
        checkpoint = _read_reference(self._path(generation))
        return checkpoint is not None and checkpoint.closing

    def is_lost(self, task: TaskRequest) -> bool:
        """Whether the server has committed a state of this silo that is not here. Call `state_for` first."""
        if not task.receipt:
            return False
        only_older_ones = max(self._generations, default=0) < task.committed_round <= task.version
        return only_older_ones or not self.receipt

    def remove_script_checkpoints(self, task: TaskRequest, in_use: Path | None) -> None:
        """Removes those from which the script will never resume. A new training replaces the pending state."""
        paths = [self._path(generation) for generation in sorted(self._generations)[-KEPT:]]
        newest = _script_checkpoint(paths[-1]) if paths else None
        if self._pending is not None and (self._pending == task.token or not task.train):
            paths.append(self.directory / PENDING)
        top_of_round = checkpoints.successor_of(newest, task.round) if newest else None
        needed = [in_use, top_of_round, *map(_script_checkpoint, paths)]
        checkpoints.remove_others(self.directory / checkpoints.FOLDER, [folder.name for folder in needed if folder])

    def receipt_for(self, task: TaskRequest, state: State) -> int:
        """Returns the receipt for the update of a training that has left this state; 0 if it needs none."""
        if self.is_new and not state:
            return 0
        # If a new process repeats a task, the update of the old one may still arrive. Either counts for this state.
        return self.receipt if self._pending == task.token else 1 + secrets.randbelow(2**53 - 1)

    def propose(self, task: TaskRequest, state: State, receipt: int = 0) -> int:
        """Stores what a training has left. Returns its ``receipt``, which is a new one unless it is given."""
        if self.is_new:
            if not state:
                return 0
            self.begin({})
        receipt = receipt or self.receipt_for(task, state)
        metadata = {"job_uid": self._uid, "receipt": str(receipt), "task": task.token}
        if self._pending != task.token:  # it will never count, and may take the room that this one needs
            (self.directory / PENDING).unlink(missing_ok=True)
            self._pending = None
        _write_state(self.directory / PENDING, state, metadata)
        self.receipt = receipt
        self._pending = task.token
        return receipt

    def keep_final(
        self, arrays: Mapping[str, Array], task: TaskRequest, about: Mapping[str, str] | None = None
    ) -> Path:
        """Writes the final model, including its private parameters, and the private part of the best model.

        Args:
            about: Additional file metadata.

        Returns:
            The final model's path.
        """
        metadata = {**FILE_METADATA, **(about or {}), "job_uid": self._uid}
        until_best = [] if task.best_round is None else self._generations_up_to(task.best_round)
        if until_best:
            private = silo_state.private(self._read(until_best[-1]))
            if private:
                write_tensors(self.directory / BEST, private, {**metadata, "round": str(task.best_round)})
        self.best_personal.finish(task.best_round)
        path = self.directory / "model.safetensors"
        write_tensors(path, arrays, {**metadata, "round": str(task.round)})
        return path

    def _read(self, generation: int) -> State:
        path = self._path(generation)
        digest = _read_metadata(path).get("digest", "")
        state = _read_state(path)
        if digest in self._unchecked and digest != _digest(state):
            raise DamagedState(path)
        self._unchecked.discard(digest)
        return state

    def _generations_up_to(self, round_: int) -> list[int]:
        return sorted(generation for generation in self._generations if generation <= round_)

    def _keep_generation(self, round_: int, state: State) -> None:
        _write_state(self._path(round_), state, {"job_uid": self._uid, "round": str(round_)})
        self._generations.add(round_)

    def _path(self, round_: int) -> Path:
        return self.directory / f"private-{round_:06d}.safetensors"
