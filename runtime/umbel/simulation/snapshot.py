"""Writes a simulator's whole state between two rounds into a folder, and reads it back.

A server's checkpoint is not enough to give the same result as without the interruption: that takes the virtual clock,
the resting devices and the trainings that are under way too. So the objects are pickled, and only the same version of
Umbel can read them.
"""

from __future__ import annotations

import pickle
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import IO, Any

import numpy as np

from umbel.simulation.client_store import ScratchFile

STATE, STORE = "state.pickle", "client-states"


def write(folder: Path, state: object, outside: Mapping[str, object]) -> None:
    """Writes the state. The objects in ``outside`` are written only as their names, and `read` gets new ones."""
    with (folder / STATE).open("wb") as file:
        _Pickler(file, folder, outside).dump(state)


def read(folder: Path, outside: Mapping[str, object]) -> Any:
    with (folder / STATE).open("rb") as file:
        return _Unpickler(file, folder, outside).load()


class _Pickler(pickle.Pickler):
    """A pickler that refers to the outside objects by name, and copies the file of the clients' states."""

    def __init__(self, file: IO[bytes], folder: Path, outside: Mapping[str, object]) -> None:
        super().__init__(file, pickle.HIGHEST_PROTOCOL)
        self._folder = folder
        self._names = {id(value): name for name, value in outside.items()}

    def persistent_id(self, obj: Any) -> str | None:
        if type(obj) is not ScratchFile:
            return self._names.get(id(obj))
        with open(obj, "rb", closefd=False) as source, (self._folder / STORE).open("xb") as target:
            source.seek(0)
            shutil.copyfileobj(source, target)
        return STORE

    def reducer_override(self, obj: Any) -> Any:
        """Keeps a view of an array a view. NumPy would make a copy of it, which misses later changes."""
        if type(obj) is not np.ndarray or not obj.size:
            return NotImplemented
        owner = obj
        while isinstance(owner.base, np.ndarray):
            owner = owner.base
        if owner is obj or not owner.flags.c_contiguous:
            return NotImplemented
        return _view, (owner, obj.shape, obj.dtype, obj.ctypes.data - owner.ctypes.data, obj.strides)


def _view(owner: Any, shape: tuple[int, ...], dtype: Any, offset: int, strides: tuple[int, ...]) -> Any:
    return np.ndarray(shape, dtype, owner.reshape(-1).view(np.uint8), offset, strides)


class _Unpickler(pickle.Unpickler):
    """The reader for what `_Pickler` has written."""

    def __init__(self, file: IO[bytes], folder: Path, outside: Mapping[str, object]) -> None:
        super().__init__(file)
        self._folder = folder
        self._outside = outside

    def persistent_load(self, pid: Any) -> object:
        if pid != STORE:
            return self._outside[pid]
        scratch = ScratchFile.create(self._folder.parent)
        with (self._folder / STORE).open("rb") as source, open(scratch, "wb", closefd=False) as target:
            shutil.copyfileobj(source, target)
        return scratch
