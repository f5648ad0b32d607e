"""Copies what a process and its children print into a file, because the log of a pod ends with the pod."""

import contextlib
import os
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

# Files in the state directory.
SERVER = "server.log"
CLIENT = "client.log"
MAX_BYTES = 4 << 20  # a larger file is renamed, and a new one begins; the volume is needed for models
SPARE_BYTES = 256 << 10
DRAIN_SECONDS = 2.0  # a child process that lives on keeps its pipe open


def parts(name: str) -> tuple[str, str]:
    """Returns the names of a log's files, the older one first."""
    return f"{name}.1", name


def reserve_room(path: Path) -> None:
    """Sets some room aside, so that the log can still say that the volume is full."""
    with contextlib.suppress(OSError):
        _spare_file(path).write_bytes(os.urandom(SPARE_BYTES))  # zeros might be compressed


def _spare_file(path: Path) -> Path:
    return path.with_name(f".{path.name}.spare")


@contextlib.contextmanager
def copied_to(path: Path) -> Iterator[None]:
    """Copies standard output and standard error to the end of the file, and still prints them as before."""
    file = _File(path)
    try:
        with _teed(1, file), _teed(2, file):
            yield
    finally:
        # An error is printed only after the copying has ended. An `except` would miss it with click before 8.3, which
        # closes a command's resources without passing them the exception.
        error = sys.exception()
        if isinstance(error, Exception):
            file.append(f"umbel: {error}\n".encode(errors="replace"))


class _File:
    """The log file, to which several threads append. A failure to write it is ignored."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()

    def append(self, block: bytes) -> None:
        with self._lock, contextlib.suppress(OSError):  # on a full disk the copy has gaps, but the job goes on
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            try:
                self._write(block)
            except OSError:
                _spare_file(self._path).unlink()
                self._write(block)

    def _write(self, block: bytes) -> None:
        with self._path.open("ab") as file:
            file.write(block)
            full = file.tell() > MAX_BYTES
        if full:
            self._path.replace(self._path.with_name(parts(self._path.name)[0]))


@contextlib.contextmanager
def _teed(descriptor: int, file: _File) -> Iterator[None]:
    original = os.dup(descriptor)
    (reading, writing) = os.pipe()
    thread = threading.Thread(target=_copy, args=(reading, os.dup(descriptor), file), name="log", daemon=True)
    thread.start()
    os.dup2(writing, descriptor)
    os.close(writing)
    try:
        yield
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os.dup2(original, descriptor)
        os.close(original)
        thread.join(DRAIN_SECONDS)


def _copy(reading: int, original: int, file: _File) -> None:
    while block := os.read(reading, 1 << 16):
        with contextlib.suppress(OSError), open(original, "wb", closefd=False) as shown:
            shown.write(block)
        file.append(block)
    os.close(reading)
    os.close(original)
