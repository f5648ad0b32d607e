"""Removes a cluster's folder. Its images have tens of thousands of files, so that this may take a minute."""

import contextlib
import os
import subprocess
from pathlib import Path

from .tools import cache


def remove(folder: Path) -> None:
    """Moves the folder away before deleting it, so that a process that waits for it to vanish can go on at once."""
    removed = cache() / "removed"
    removed.mkdir(parents=True, exist_ok=True)
    with contextlib.suppress(FileNotFoundError):
        folder.rename(removed / f"{folder.name}.{os.getpid()}")
    for left in removed.iterdir():
        remover = left.suffix.removeprefix(".")
        if remover == str(os.getpid()) or not Path("/proc", remover).exists():
            subprocess.run(["rm", "-rf", left], check=False)
