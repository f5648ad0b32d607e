"""What a program needs after a crash: the state that it saved last, and the sums that it got since.

A sum is replayed only for the same question, bit for bit, at the same place. From the first difference on the silos are
asked again, which is always right, because an answer depends only on their data and on the payload.
"""

import os
import struct
from pathlib import Path
from typing import Any

import xxhash

from umbel.common import files
from umbel.core.questions.packing import unpack

HEAD = struct.Struct("<16s16sQ")  # digests of the question and of the sum, and the length of the sum


class ProgramJournal:
    """The files from which a program resumes after a crash.

    Small sums are not suppressed in them, so only the owner can read ``folder``. The methods raise OSError.
    """

    def __init__(self, folder: Path) -> None:
        folder.mkdir(mode=0o700, exist_ok=True)
        self._state = folder / "state"
        (folder / "journal").touch()
        self._file = (folder / "journal").open("r+b")

    def saved(self) -> dict[str, Any]:
        """Returns the state that was saved last; {} if there is none or it is damaged."""
        content = self._state.read_bytes() if files.exists(self._state) else b""
        return unpack(content[16:]) if content[:16] == xxhash.xxh3_128_digest(content[16:]) else {}

    def save(self, state: bytes) -> None:
        files.replace(self._state, xxhash.xxh3_128_digest(state) + state, durable=True)
        self._file.seek(0)
        self._file.truncate()

    def replay(self, name: str, payload: bytes) -> bytes | None:
        """Returns the next sum if it answers this question. Otherwise drops the rest of the journal."""
        start = self._file.tell()
        head = self._file.read(HEAD.size)
        if len(head) == HEAD.size:
            question, digest, length = HEAD.unpack(head)
            if question == _digest(name, payload) and length <= os.fstat(self._file.fileno()).st_size:
                total = self._file.read(length)
                if xxhash.xxh3_128_digest(total) == digest:
                    return total
        self._file.seek(start)
        self._file.truncate()
        return None

    def append(self, name: str, payload: bytes, total: bytes) -> None:
        self._file.write(HEAD.pack(_digest(name, payload), xxhash.xxh3_128_digest(total), len(total)))
        self._file.write(total)
        self._file.flush()
        os.fsync(self._file.fileno())

    def close(self) -> None:
        self._file.close()


def _digest(name: str, payload: bytes) -> bytes:
    return xxhash.xxh3_128_digest(name.encode() + b"\0" + payload)
