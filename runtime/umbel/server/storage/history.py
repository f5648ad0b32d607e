"""Writes every released round to ``history.jsonl``, as one JSON object in each line.

The state file has the last rounds too. At start, rounds that are missing at the end of the history are added from
there.
"""

import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from umbel.common import files

TAIL_BYTES = 64 * 1024


class History:
    """The file of a job's released rounds."""

    def __init__(self, path: Path, recent: Sequence[Mapping[str, Any]] = ()) -> None:
        """Opens or creates the file, and appends the recent records that it lacks.

        Args:
            recent: The records of the last rounds in the state file.

        Raises:
            OSError: The file cannot be read or written.
        """
        self._path = path
        fresh = not path.exists()
        with path.open("ab"):
            pass
        if fresh:
            files.sync(path.parent)
        lines = self._read_end(len(recent))
        known = {_key(json.loads(line)) for line in lines}
        self._waiting = [_line(record) for record in recent if _key(record) not in known]
        self._write()

    def append(self, record: Mapping[str, Any]) -> None:
        """Writes one record at the end of the file.

        Raises:
            OSError: The write failed. The record is then written with the next record, or at the next start.
        """
        self._waiting.append(_line(record))
        self._write()

    def _read_end(self, wanted: int) -> list[bytes]:
        """Find the end of the last complete line. Returns the last lines, at least ``wanted`` if there are that
        many."""
        size = self._path.stat().st_size
        span = TAIL_BYTES
        while True:
            start = max(0, size - span)
            with self._path.open("rb") as file:
                file.seek(start)
                lines = file.read(size - start).splitlines(keepends=True)
            if start:
                del lines[0]  # its beginning was not read
            end = size
            while lines and not _is_complete(lines[-1]):
                end -= len(lines.pop())
            if start == 0 or len(lines) > wanted:
                self._size = end
                return lines
            span *= 4

    def _write(self) -> None:
        """Writes the waiting records after the last complete line, replacing any partial line left by a full disk."""
        with self._path.open("rb+") as file:
            file.truncate(self._size)
            file.seek(self._size)
            file.writelines(self._waiting)
            file.flush()
            os.fsync(file.fileno())
            self._size = file.tell()
        self._waiting.clear()


def _line(record: Mapping[str, Any]) -> bytes:
    return json.dumps(record, separators=(",", ":")).encode() + b"\n"


def _key(record: Mapping[str, Any]) -> tuple[Any, ...]:
    return record["round"], record["attempt"], record["outcome"], record["started"]


def _is_complete(line: bytes) -> bool:
    try:
        _key(json.loads(line))
    except ValueError, KeyError, TypeError:
        return False
    return line.endswith(b"\n")
