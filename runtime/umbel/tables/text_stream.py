"""Opens a table as text. The encoding is never guessed, since a wrong guess would change values without an error."""

from __future__ import annotations

import codecs
import contextlib
import io
import re
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

from umbel.tables.archives import bytes_of
from umbel.tables.errors import TableError

MAX_ROW_BYTES = 16 << 20
NOT_TEXT = (
    "this is not CSV, TSV, Parquet or xlsx; save it in one of these formats, or set `encoding: utf-16-le` if it is "
    "UTF-16 without a byte-order mark"
)
ESCAPED_BYTE = re.compile("[\udc80-\udcff]")  # what `surrogateescape` makes of a byte that does not decode


@contextlib.contextmanager
def open_text(path: Path, encoding: str) -> Iterator[IO[str]]:
    """Yields the decompressed text. Reading raises `TableError` at a line that is too long or does not decode."""
    try:
        with _open(path, encoding, errors="strict") as file:
            yield file
    except UnicodeError:
        text = (
            f"line {_find_undecodable_line(path, encoding)} is not {encoding} text; save the table as CSV in UTF-8, or "
            "set `encoding` to the file's encoding, such as cp1252 or utf-16, which Excel writes"
        )
        raise TableError("TableUnreadable", text) from None


def _open(path: Path, encoding: str, errors: str) -> IO[str]:
    encoding = "utf-8-sig" if codecs.lookup(encoding).name == "utf-8" else encoding
    return io.TextIOWrapper(io.BufferedReader(_LineLimit(bytes_of(path))), encoding, errors)


def _find_undecodable_line(path: Path, encoding: str) -> int:
    """Reads the file again, since the decoder's error has only a position within its last block."""
    number = 1
    with contextlib.suppress(UnicodeError), _open(path, encoding, errors="surrogateescape") as file:
        while (line := file.readline()) and not ESCAPED_BYTE.search(line):
            number += 1
    return number


class _LineLimit(io.RawIOBase):
    """Passes a file's bytes on, and refuses a line that is too long before it is in memory."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._length = 0  # of the current line so far

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._file.read(min(len(buffer), 1 << 16))  # so little that only a line across blocks can be too long
        ends = [end for end in (data.find(b"\n"), data.find(b"\r")) if end >= 0]
        self._length += min(ends, default=len(data))
        if self._length > MAX_ROW_BYTES:
            text = f"a line is longer than {MAX_ROW_BYTES >> 20} MiB; save the table with one line for each record"
            raise TableError("TableTooLarge", text)
        if ends:
            self._length = len(data) - 1 - max(data.rfind(b"\n"), data.rfind(b"\r"))
        buffer[: len(data)] = data
        return len(data)

    def close(self) -> None:
        self._file.close()
        super().close()
