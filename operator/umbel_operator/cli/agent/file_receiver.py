"""Reads the stream of `file_sender`. On Kubernetes the job's own image makes it, so nothing in it is trusted."""

import json
import os
from pathlib import Path
from typing import NamedTuple

MAX_HEADER_BYTES = 1 << 18


class DamagedStream(Exception):
    """The stream has broken off, or is not one that `file_sender` writes."""


class SavedFile(NamedTuple):
    """A file that a job's code has saved. ``path`` is relative to its working directory."""

    path: str
    size: int
    modified_ns: int


class FileReceiver:
    """Collects the ``files`` of a stream. With a ``folder``, the stream has their content, which is written there."""

    def __init__(self, folder: Path | None) -> None:
        self.files: list[SavedFile] = []
        self._folder = folder
        self._header = b""
        self._missing_bytes = 0  # of the last file
        self._has_ended = False

    def write(self, block: bytes) -> None:
        """Takes the next bytes of the stream. Raises DamagedStream or OSError."""
        while block:
            if self._has_ended or len(self._header) > MAX_HEADER_BYTES:
                raise DamagedStream
            if self._missing_bytes:
                content, block = block[: self._missing_bytes], block[self._missing_bytes :]
                self._append(content)
            else:
                line, newline, block = block.partition(b"\n")
                self._header += line
                if newline:
                    self._end_header()

    def check_end(self) -> None:
        if not self._has_ended:
            raise DamagedStream

    def _end_header(self) -> None:
        if not self._header:
            self._has_ended = True
            return
        file = _parse_header(self._header)
        self._header = b""
        self.files.append(file)
        if self._folder is not None:
            path = self._folder / file.path
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch(0o600, exist_ok=False)  # two names may be one here, if this file system ignores their case
            self._missing_bytes = file.size

    def _append(self, content: bytes) -> None:
        assert self._folder is not None
        file = self.files[-1]
        with (self._folder / file.path).open("ab") as output:
            output.write(content)
        os.utime(self._folder / file.path, ns=(file.modified_ns, file.modified_ns))
        self._missing_bytes -= len(content)


def _parse_header(line: bytes) -> SavedFile:
    try:
        path, size, modified_ns = json.loads(line)
        encoded = os.fsencode(path)
    except ValueError, TypeError, RecursionError:
        raise DamagedStream from None
    stays_inside = b"\0" not in encoded and {b"", b".", b".."}.isdisjoint(encoded.split(b"/"))
    if not (stays_inside and type(size) is int and type(modified_ns) is int and 0 <= size < 2**63):
        raise DamagedStream
    return SavedFile(path, size, min(max(modified_ns, 0), 2**63 - 1))
