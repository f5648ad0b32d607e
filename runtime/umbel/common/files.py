"""Replaces files as a whole, and tells whether a file is there or has been replaced.

A reader finds the old content or the new content and never a part of it.

The new content is written to a temporary file in the same folder, which is then renamed. This protects against a
process that ends in between. ``durable`` also protects against a machine that does: the content is on disk before the
rename, and the rename is on disk at the end.
"""

import contextlib
import errno
import os
import stat
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import BinaryIO

FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


@contextlib.contextmanager
def beside(path: Path, *, durable: bool = False, mark: str | None = None) -> Iterator[Path]:
    """Yields the path of a temporary file that the block creates. It replaces ``path`` when the block ends, or is
    removed if the block fails.

    ``mark`` distinguishes the temporary files of different writers of ``path``; the default is the process's number.
    With a fixed mark, a writer removes what an earlier one left when it was killed. Raises OSError.
    """
    temporary = path.with_name(f".{path.name}.{mark or os.getpid()}.tmp")
    temporary.unlink(missing_ok=True)
    try:
        yield temporary
        if durable:
            sync(temporary)
        temporary.rename(path)
    except BaseException as error:
        temporary.unlink(missing_ok=True)
        if isinstance(error, OSError) and error.errno in FULL:  # a write names no file, and a copy names its source
            raise OSError(error.errno, error.strerror, str(path)) from error
        raise
    if durable:
        sync(path.parent)


@contextlib.contextmanager
def replacing(path: Path, *, mode: int = 0o666, durable: bool = False, mark: str | None = None) -> Iterator[BinaryIO]:
    """Yields a new file that replaces ``path`` when the block ends. ``mode`` is subject to the umask; the other
    parameters are those of `beside`. Raises OSError."""
    with beside(path, durable=durable, mark=mark) as temporary:
        temporary.touch(mode, exist_ok=False)
        with temporary.open("wb") as file:
            yield file


def replace(path: Path, content: bytes, *, mode: int = 0o666, durable: bool = False) -> None:
    """Replaces the content of ``path``. Raises OSError."""
    with replacing(path, mode=mode, durable=durable) as file:
        file.write(content)


def write_private(path: Path, content: bytes) -> None:
    """Replaces ``path`` with a file that only its owner can read. Raises OSError."""
    replace(path, content, mode=0o600)


@contextlib.contextmanager
def synced(path: Path) -> Iterator[BinaryIO]:
    """Yields a new file whose content is on disk when the block ends. Raises OSError."""
    with path.open("wb") as file:
        yield file
        file.flush()
        os.fsync(file.fileno())


def sync(path: Path) -> None:
    """Waits until a file's content, or the names in a folder, are on disk. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def exists(path: Path) -> bool:
    """Like `Path.exists`, but raises OSError if that cannot be told, as after an I/O error or without permission.

    pathlib takes every error for absence. Use this function, `is_file`, `is_dir` and `matching` wherever absence makes
    Umbel start anew, overwrite or delete something, skip a check, or leave out data.
    """
    return _mode(path) is not None


def is_file(path: Path) -> bool:
    """Like `Path.is_file`. Raises OSError; see `exists`."""
    return stat.S_ISREG(_mode(path) or 0)


def is_dir(path: Path) -> bool:
    """Like `Path.is_dir`. Raises OSError; see `exists`."""
    return stat.S_ISDIR(_mode(path) or 0)


def matching(folder: Path, pattern: str) -> list[Path]:
    """Like `Path.glob` with a pattern for the names in one folder, but sorted. Raises OSError; see `exists`."""
    entries = folder.iterdir() if is_dir(folder) else ()
    return sorted(entry for entry in entries if fnmatchcase(entry.name, pattern))


def _mode(path: Path) -> int | None:
    try:
        return path.stat().st_mode
    except OSError as error:
        if error.errno in ABSENT:
            return None
        raise


def stamp(path: Path) -> tuple[int, int, int] | None:
    """Returns a value that differs once the file was replaced or written to; None if there is no file."""
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns, found.st_size


def open_untrusted(path: str, flags: int) -> int:
    """An ``opener`` for `open` that follows no link and waits for no pipe."""
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)
