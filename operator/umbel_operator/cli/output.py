"""Writes files where the user of a command wants them."""

from __future__ import annotations

import contextlib
import secrets
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from umbel.common.files import replacing


@contextlib.contextmanager
def writing(path: Path, mode: int = 0o666) -> Iterator[BinaryIO]:
    """Replaces the file that ``path`` leads to after everything was written, or not at all. Writes directly into
    anything that is not a regular file, such as a pipe or /dev/stdout. ``mode``: the permissions of a new file. Raises
    OSError."""
    target = path.resolve()
    if is_special(path):
        with path.open("wb") as file:
            yield file
        return
    with replacing(target, mode=mode, mark=secrets.token_hex(4)) as file:  # two commands may write the same file
        yield file


def is_special(path: Path) -> bool:
    """Whether the path exists and is not a regular file."""
    try:
        return not stat.S_ISREG(path.stat().st_mode)
    except FileNotFoundError:
        return False
