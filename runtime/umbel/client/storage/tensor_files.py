"""Reads and writes tensor files. A file is written under a temporary name, synced to disk, and then renamed."""

import contextlib
import os
import re
from collections.abc import Mapping
from pathlib import Path

import numpy as np
from safetensors import SafetensorError, safe_open
from safetensors.numpy import save_file

from umbel.common.files import beside
from umbel.sdk.api import Unsuitable
from umbel.tensors.layout import Array


class DamagedState(Unsuitable):
    """The error that a file of the silo's state is not as it was written."""

    def __init__(self, path: Path) -> None:
        super().__init__(
            f"{path} is corrupt or missing; stop the client, and restore the file from a backup, or delete all "
            "private-*.safetensors in its state directory to continue without its state (a script then restarts from "
            "its first epoch)"
        )


def write_tensors(path: Path, arrays: Mapping[str, Array], metadata: Mapping[str, str]) -> None:
    """Atomically replaces ``path`` with a safetensors file. Raises OSError; then the older file is unchanged.

    Arrays are copied to C order first, because safetensors ignores strides.
    """
    with beside(path, durable=True) as temporary:
        try:
            save_file({name: np.asarray(array, order="C") for name, array in arrays.items()}, temporary, dict(metadata))
        except SafetensorError as error:  # which is all that the library raises, also for a full disk
            number = re.search(r"os error (\d+)", str(error))
            if number:
                raise OSError(int(number[1]), os.strerror(int(number[1]))) from error
            raise


def remove_unfinished(folder: Path) -> None:
    """Removes what a process has left that was killed in `write_tensors`. It can be as large as the model."""
    for pattern in (".*.safetensors.*.tmp", ".tmp" + "[0-9A-Za-z]" * 6):  # the names from `beside` and `save_file`
        for path in folder.glob(pattern):
            with contextlib.suppress(OSError):
                path.unlink()


def read_tensors(path: Path) -> tuple[dict[str, Array], dict[str, str]]:
    """Returns (arrays by name, metadata)."""
    with safe_open(str(path), framework="numpy") as file:
        return {name: file.get_tensor(name) for name in file.keys()}, dict(file.metadata() or {})  # noqa: SIM118
