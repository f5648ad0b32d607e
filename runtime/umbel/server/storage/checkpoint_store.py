"""Writes checkpoints, and reads the newest one when a server starts.

A server can be killed at any moment, and a job may have trained for days. The store promises that a crash loses no
committed round, and that a damaged checkpoint or one of another job is never used. If all checkpoints are damaged, the
server refuses to start, so that a job never begins again unnoticed.

A checkpoint is a folder ``checkpoint-<round>`` with ``model.safetensors``, ``strategy.safetensors`` and ``state.json``.
It is written under a temporary name, synced to disk, and then renamed, so that a checkpoint with its final name is
complete. ``state.json`` has digests of all its files, by which a file that was damaged later is found. The
checkpoint before the newest one is kept too. Between commits only ``state.json`` is replaced.
"""

import contextlib
import errno
import hashlib
import json
import re
import shutil
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.common import cores, files
from umbel.core.columns import model_metadata
from umbel.core.global_model import MASTER
from umbel.errors import UmbelError
from umbel.server.storage import tensors
from umbel.server.storage.upgrade import has_newer_defaults, upgrade_state
from umbel.tensors.layout import Array, Layout

FORMAT = 2  # it adds XXH3 digests to format 1
LARGE_BYTES = 16 * 1024 * 1024  # arrays of this size get XXH3, which is ten times as fast; a model always has SHA-256
MODEL = "model.safetensors"
STRATEGY = "strategy.safetensors"
STATE = "state.json"
MASTERS = "master.safetensors"
NAME = re.compile(r"checkpoint-(\d{6,})")
WRITE_FAULTS = ("disk_full", "io_error", "fenced", "unsupported_state")  # why a write can fail
FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)

Digests = dict[str, dict[str, str]]  # by algorithm, and then by file


class CheckpointError(UmbelError):
    """A checkpoint cannot be written or used. The message says what to do.

    Attributes:
        reason: One of `WRITE_FAULTS`, or other_job, newer_format or corrupt.
    """

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


@dataclass(frozen=True, slots=True)
class CheckpointInfo:
    """A checkpoint's round, the path and digest of its model, and the time at which it was written."""

    round: int
    path: Path  # the model file
    digest: str  # hexadecimal SHA-256 of the model file
    written: float  # Unix time


@dataclass(frozen=True)
class LoadedCheckpoint:
    """The content of a checkpoint.

    Attributes:
        skipped: The names of newer checkpoints that are damaged.
    """

    info: CheckpointInfo
    layout: Layout
    model: NDArray[np.uint8]
    strategy_state: dict[str, Array]
    state: dict[str, Any]
    skipped: tuple[str, ...]


class CheckpointStore:
    """The checkpoints in one state directory.

    Args:
        uid: The job's UID. Checkpoints of another job are refused.
        epoch: The server epoch. Once a server with a later epoch has written here, this store can no longer write.
        read_only: Whether the directory belongs to another server.
        about: Extra metadata for each model file.
    """

    def __init__(
        self,
        directory: Path,
        uid: str,
        epoch: int = 0,
        *,
        read_only: bool = False,
        about: Mapping[str, str] | None = None,
    ) -> None:
        self._about = about or {}
        self.directory = directory
        self._uid = uid
        self._epoch = epoch
        self._current: Path | None = None  # the checkpoint that this process wrote last, or loaded
        if not read_only:
            directory.mkdir(parents=True, exist_ok=True)
            files.sync(directory.parent)
            self._tidy()

    def _tidy(self) -> None:
        """Clean up after a crash: remove incomplete files, and put back a checkpoint that was about to be replaced."""
        for aside in files.matching(self.directory, ".checkpoint-*.old"):
            whole = self.directory / aside.name.removeprefix(".").removesuffix(".old")
            if not files.exists(whole):
                aside.rename(whole)
        for leftover in self.directory.glob(".checkpoint-*"):
            shutil.rmtree(leftover)
        for leftover in self.directory.glob("checkpoint-*/.*.tmp"):
            leftover.unlink()

    # ---- writing

    def save(
        self,
        round: int,
        model: NDArray[np.uint8],
        layout: Layout,
        strategy_state: Mapping[str, Array],
        state: Mapping[str, Any],
    ) -> CheckpointInfo:
        """Writes a checkpoint.

        Raises:
            CheckpointError: The write failed. Earlier checkpoints are unchanged.
        """
        final = self.directory / f"checkpoint-{round:06d}"
        temporary = self.directory / f".{final.name}.tmp"
        try:
            self._check_fence()
            shutil.rmtree(temporary, ignore_errors=True)
            temporary.mkdir()
            about = {**self._about, **model_metadata(state)}
            digests = _write_files(temporary, layout, model, about, strategy_state)
            files.replace(temporary / STATE, self._sealed(round, digests, state), durable=True)
            self._put_in_place(temporary, final)
        except OSError as error:
            raise _write_failure(error) from None
        except ValueError as error:
            raise CheckpointError("unsupported_state", f"the strategy's state cannot be stored: {error}") from None
        finally:
            shutil.rmtree(temporary, ignore_errors=True)
        self._current = final
        self._prune(final)
        return CheckpointInfo(round, final / MODEL, digests["sha256"][MODEL], time.time())

    def update_state(self, state: Mapping[str, Any]) -> None:
        """Replace the state in the checkpoint that this process wrote last, or loaded. Raises CheckpointError."""
        assert self._current is not None, "there is a checkpoint before there is a state to replace"
        try:
            self._check_fence()
            body = json.loads((self._current / STATE).read_bytes())
            files.replace(self._current / STATE, self._sealed(body["round"], _digests_in(body), state), durable=True)
        except OSError as error:
            raise _write_failure(error) from None

    def _sealed(self, round: int, digests: Digests, state: Mapping[str, Any]) -> bytes:
        head = {"format": FORMAT, "uid": self._uid, "epoch": self._epoch, "round": round}
        body = {**head, **digests, "state": dict(state)}
        return json.dumps({**body, "seal": _seal(body)}).encode()

    def _put_in_place(self, temporary: Path, final: Path) -> None:
        """Gives the new checkpoint its final name.

        An older checkpoint of the same round is moved aside until the new checkpoint is on disk.
        """
        aside = self.directory / f".{final.name}.old"
        if final.exists():
            final.rename(aside)
        try:
            temporary.rename(final)
            files.sync(self.directory)
        except OSError:
            with contextlib.suppress(OSError):
                if not temporary.exists():
                    final.rename(temporary)
            if aside.exists():
                aside.rename(final)
            raise
        shutil.rmtree(aside, ignore_errors=True)

    def _check_fence(self) -> None:
        """Checks that no server with a later epoch has written here.

        That can happen if a network file system has lost the lock.

        Raises:
            CheckpointError: The newest checkpoint has a later epoch.
        """
        for path in self._list_checkpoints()[-1:]:
            body = _body_of(path)
            if body is not None and body["epoch"] > self._epoch:
                raise CheckpointError("fenced", f"{self.directory} belongs to a server that started later")

    def _prune(self, newest: Path) -> None:
        """Keeps only the newest two checkpoints. Checkpoints of later rounds are damaged, and are removed too."""
        checkpoints = self._list_checkpoints()
        at = checkpoints.index(newest)
        for path in [*checkpoints[: max(0, at - 1)], *checkpoints[at + 1 :]]:
            shutil.rmtree(path, ignore_errors=True)

    # ---- reading

    def load(self, *, mapped: bool = False, before: int | None = None) -> LoadedCheckpoint | None:
        """Returns the newest checkpoint that is not damaged, or None if there are no checkpoints.

        Args:
            mapped: Return the arrays as read-only views of the files, which take no memory.
            before: Consider only the checkpoints of earlier rounds than this one.

        Raises:
            CheckpointError: All checkpoints are damaged. A job must not start over unnoticed.
        """
        skipped: list[str] = []
        for path in reversed(self._list_checkpoints()):
            if before is not None and int(path.name.removeprefix("checkpoint-")) >= before:
                continue
            loaded = self._read(path, tuple(skipped), mapped)
            if loaded is not None:
                self._current = path
                return loaded
            skipped.append(path.name)
        if skipped:
            where = self.directory
            raise CheckpointError(
                "corrupt",
                f"all checkpoints in {where} are corrupt; restore a checkpoint, or use a new state directory",
            )
        return None

    def _read(self, path: Path, skipped: tuple[str, ...], mapped: bool) -> LoadedCheckpoint | None:
        """Reads one checkpoint, or returns None if it is damaged.

        Raises:
            CheckpointError: The checkpoint must not be used.
        """
        try:
            body = _body_of(path)
            if body is None:
                return None
            self._check_owner(body)
            digests = {}
            for algorithm, stored in _digests_in(body).items():
                if stored != {name: tensors.digest_of(path / name, algorithm) for name in stored}:
                    return None
                digests.update(stored)
            layout, model = tensors.read_model(path / MODEL, mapped=mapped)
            arrays = {
                n: a
                for file in (STRATEGY, MASTERS)
                if file in digests
                for n, a in tensors.read_arrays(path / file, mapped=mapped).items()
            }
            written = (path / STATE).stat().st_mtime
        except OSError as error:
            if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.EIO):
                return None
            raise CheckpointError("io_error", f"{path} cannot be read: {error.strerror}") from None
        info = CheckpointInfo(body["round"], path / MODEL, digests[MODEL], written)
        state = upgrade_state(body["state"])
        return LoadedCheckpoint(info, layout=layout, model=model, strategy_state=arrays, state=state, skipped=skipped)

    def _check_owner(self, body: Mapping[str, Any]) -> None:
        where = self.directory
        _refuse_newer(where, body)
        if body["uid"] != self._uid:
            raise CheckpointError(
                "other_job", f"{where} belongs to job {body['uid']}, not to {self._uid}; use another state directory"
            )
        if body["epoch"] > self._epoch:
            raise CheckpointError(
                "fenced",
                f"{where} was written in epoch {body['epoch']}, and this server's is {self._epoch}: the epoch file "
                f"was lost; write {body['epoch']} to that file",
            )

    def _list_checkpoints(self) -> list[Path]:
        """Returns the folders of the checkpoints, oldest first."""
        numbered = ((NAME.fullmatch(path.name), path) for path in self.directory.iterdir())
        return [path for _, path in sorted((int(match[1]), path) for match, path in numbered if match)]


def stored_settings(directory: Path) -> dict[str, Any] | None:
    """Returns the job's settings as the checkpoints in this folder have them; None if there is no checkpoint.

    A server calls this before it writes anything.

    Raises:
        CheckpointError: A checkpoint is from a newer release.
    """
    settings = None
    for path in directory.glob("checkpoint-*"):
        with contextlib.suppress(OSError, KeyError):  # `CheckpointStore.load` says what is wrong with it
            body = _body_of(path)
            if body is not None:
                _refuse_newer(directory, body)
                settings = dict(body["state"].get("settings", {}))
    return settings


def _refuse_newer(directory: Path, body: Mapping[str, Any]) -> None:
    if body["format"] > FORMAT or has_newer_defaults(body["state"]):
        raise CheckpointError("newer_format", f"{directory} was written by a newer version of Umbel; run that version")


def _write_files(
    folder: Path, layout: Layout, model: NDArray[np.uint8], about: Mapping[str, str], state: Mapping[str, Array]
) -> Digests:
    """Writes the model, the strategy's arrays and the masters side by side."""
    arrays: dict[str, dict[str, Array]] = {}
    for name, array in state.items():
        arrays.setdefault(MASTERS if name.startswith(MASTER) else STRATEGY, {})[name] = array

    def write(file: str) -> tuple[str, str, str]:
        if file == MODEL:
            return "sha256", file, tensors.write_model(folder / file, layout, model, about)
        algorithm = "xxh3" if sum(array.nbytes for array in arrays[file].values()) >= LARGE_BYTES else "sha256"
        return algorithm, file, tensors.write_arrays(folder / file, arrays[file], algorithm)

    names = [MODEL, *arrays]
    digests: Digests = {}
    for algorithm, file, digest in cores.each(write, names) if model.nbytes >= LARGE_BYTES else map(write, names):
        digests.setdefault(algorithm, {})[file] = digest
    return digests


def _digests_in(body: Mapping[str, Any]) -> Digests:
    return {algorithm: body[algorithm] for algorithm in tensors.DIGESTS if algorithm in body}


def _seal(body: Mapping[str, Any]) -> str:
    return hashlib.sha256(json.dumps(body).encode()).hexdigest()


def _body_of(path: Path) -> dict[str, Any] | None:
    """Returns the content of the state file; None if it is missing or damaged. Raises OSError."""
    try:
        body = json.loads((path / STATE).read_bytes())
        seal = body.pop("seal")
    except FileNotFoundError, NotADirectoryError, ValueError, KeyError, AttributeError, TypeError:
        return None
    return body if seal == _seal(body) else None


def _write_failure(error: OSError) -> CheckpointError:
    if error.errno in FULL:
        return CheckpointError("disk_full", "the checkpoint could not be written: free up space in the state directory")
    return CheckpointError("io_error", f"the checkpoint could not be written: {error.strerror or 'input/output error'}")
