"""Carries a trainer's best checkpoint through a restart.

A trainer saves its best weights into the working directory, which a pod loses, and its own checkpoint has only their
path. So each of our checkpoints has a copy of them. As long as they stay the best, these copies are hard links to one
file.
"""

import contextlib
import json
import os
import secrets
import shutil
from collections.abc import Iterable, Iterator
from pathlib import Path

from umbel.common.files import exists

FOLDER = "best"  # in our checkpoint
INDEX = "index.json"  # the working directory, and each file's path; a file's copy is named by its place in that list
NOT_WEIGHTS = ("optimizer.pt",)  # in a folder of Hugging Face, of which it is two thirds
STORED_CHECKPOINTS = 4  # the most that a silo has at one time


class BestFiles:
    """The copies of the files in which a trainer has its best weights."""

    def __init__(self) -> None:
        self._copies: dict[tuple[Path, int, int], Path] = {}  # the newest ones, by `_identify` of their originals
        self._earlier_directory = Path.cwd()  # the working directory before the restart

    def save(self, paths: Iterable[str], checkpoint: Path) -> bool:
        """Adds these files or folders to a complete checkpoint. Returns False if that has failed, as without room."""
        folder = checkpoint / FOLDER
        try:
            files = [file for path in paths for file in _list_files(Path(path).absolute())]
            if not files:
                return True
            reserve = _count_reserve(checkpoint)
            folder.mkdir()
            copies = {_identify(file): self._copy(file, folder / str(n), reserve) for n, file in enumerate(files)}
            (folder / INDEX).write_text(json.dumps({"directory": os.getcwd(), "files": list(map(str, files))}))
        except OSError:
            shutil.rmtree(folder, ignore_errors=True)
            return False
        self._copies = copies
        return True

    def _copy(self, file: Path, copy: Path, reserve: int) -> Path:
        # The original is never linked, since a trainer may overwrite it in place.
        with contextlib.suppress(KeyError, OSError):  # not every file system has hard links
            copy.hardlink_to(self._copies[_identify(file)])
            return copy
        if shutil.disk_usage(copy.parent).free < file.stat().st_size + reserve:
            raise OSError("the copy would use the disk space needed for the next checkpoints")
        shutil.copyfile(file, copy)
        return copy

    def restore(self, checkpoint: Path) -> None:
        """Puts the files back as they were at this checkpoint. Several ranks may do that at once. Raises OSError."""
        folder = checkpoint / FOLDER
        if not exists(folder / INDEX):
            return
        index = json.loads((folder / INDEX).read_bytes())
        self._earlier_directory = Path(index["directory"])
        for number, name in enumerate(index["files"]):
            file = Path(self.relocate(name))
            file.parent.mkdir(parents=True, exist_ok=True)
            incomplete = file.with_name(f".{secrets.token_hex(8)}")
            try:
                shutil.copyfile(folder / str(number), incomplete)
                incomplete.replace(file)
            finally:
                incomplete.unlink(missing_ok=True)
            self._copies[_identify(file)] = folder / str(number)

    def relocate(self, path: str) -> str:
        """Returns a path from before the restart as it is now. A continued job has another working directory."""
        if not Path(path).is_relative_to(self._earlier_directory):
            return path
        return str(Path.cwd() / Path(path).relative_to(self._earlier_directory))


def _list_files(path: Path) -> Iterator[Path]:
    for file in sorted(path.rglob("*")) if path.is_dir() else [path]:
        if file.is_file() and file.name not in NOT_WEIGHTS:
            yield file


def _identify(file: Path) -> tuple[Path, int, int]:
    status = file.stat()
    return file, status.st_size, status.st_mtime_ns


def _count_reserve(checkpoint: Path) -> int:
    """Returns the bytes that further checkpoints need. The job can go on without the copies, but not without them."""
    size = sum(file.stat().st_size for file in checkpoint.rglob("*"))
    return size * max(1, STORED_CHECKPOINTS - len(os.listdir(checkpoint.parent)))
