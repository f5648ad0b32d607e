"""Opens a table as text. The encoding is never guessed, since a wrong guess would change values without an error."""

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
ESCAPED_BYTE = re.compile("[\udc80-\udcff]")  # what `surrogateescape` makes of a byte that does not decode
# For each byte-order mark, the encodings that agree with it. A message recommends the first.
MARKS = {
    codecs.BOM_UTF32_LE: ("utf-32", "utf-32-le"),  # begins with the mark of UTF-16, and so comes before it
    codecs.BOM_UTF32_BE: ("utf-32", "utf-32-be"),
    codecs.BOM_UTF16_LE: ("utf-16", "utf-16-le"),
    codecs.BOM_UTF16_BE: ("utf-16", "utf-16-be"),
    codecs.BOM_UTF8: ("utf-8", "utf-8-sig"),
}


class WrongEncoding(TableError):
    """The error for a file that is not text in the expected encoding.

    Args:
        setting: The remedy that leaves the file as it is.
        conversion: The remedy that changes the file, if there is one.
    """

    def __init__(self, fault: str, setting: str, conversion: str = "") -> None:
        super().__init__("TableUnreadable", fault, remedy=", or ".join(filter(None, (conversion, setting))))
        self._setting = setting

    @property
    def text_without_conversion(self) -> str:
        """The message for a job that has begun, whose file must not change."""
        return f"{self.fault}; {self._setting}"


def not_text() -> WrongEncoding:
    setting = "set `encoding: utf-16-le` if it is UTF-16 without a byte-order mark"
    return WrongEncoding("this is not CSV, TSV, Parquet or xlsx", setting, "save it in one of these formats")


@contextlib.contextmanager
def open_text(path: Path, encoding: str) -> Iterator[IO[str]]:
    """Yields the decompressed text. Reading raises `TableError` at a line that is too long or does not decode."""
    _check_mark(path, encoding)
    try:
        with _open(path, encoding, errors="strict") as file:
            yield file
    except UnicodeError:
        raise WrongEncoding(
            f"line {_find_undecodable_line(path, encoding)} is not {encoding} text",
            "set `encoding` to the file's encoding, such as cp1252 or utf-16, which Excel writes",
            "save the table as CSV in UTF-8",
        ) from None


def _check_mark(path: Path, encoding: str) -> None:
    """Refuses a byte-order mark that contradicts the encoding. cp1252 would decode such a file, to the wrong text."""
    with bytes_of(path) as file:
        start = file.read(len(codecs.BOM_UTF32))
    name = codecs.lookup(encoding).name
    agreeing = next((names for mark, names in MARKS.items() if start.startswith(mark)), ())
    if agreeing and name not in agreeing:
        fault = f"the file has the byte-order mark of {agreeing[0]}, but is read as {encoding}"
        raise WrongEncoding(fault, f"set `encoding: {agreeing[0]}`")
    if start and not agreeing and name in ("utf-16", "utf-32"):
        setting = f"set `encoding: {name}-le` if it is {name.upper()} from Windows, or else the file's encoding"
        raise WrongEncoding(f"the file has no byte-order mark, which {encoding} needs", setting)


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
