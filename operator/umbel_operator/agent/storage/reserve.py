"""Sets disk space aside for the writes that stop a client: the administrator's answer, and the record of the stop.

The space is held by spare files. On a full disk, one of them is overwritten and renamed. Deleting it to make room would
not do, because whatever has filled the disk could take that room first.
"""

import contextlib
import errno
import shutil
from pathlib import Path

from umbel.common import files

RESERVE = "reserve"
SPARE_FILES = 32  # a denial takes two, and the stop of a client one or two
GROWTH_BYTES = 16 << 10  # by so much a document may grow while the disk is full


class DiskReserve:
    """The spare files in the agent's ``state`` directory."""

    def __init__(self, state: Path) -> None:
        self._folder = state / RESERVE
        self._spares = [self._folder / str(number) for number in range(SPARE_FILES)]

    def refill(self, document_bytes: int) -> None:
        """Makes spare files for documents of that size, as far as the disk has room."""
        size = (document_bytes // GROWTH_BYTES + 2) * GROWTH_BYTES
        with contextlib.suppress(OSError):
            self._folder.mkdir(mode=0o700, exist_ok=True)
            for spare in self._spares:
                if not spare.exists() or spare.stat().st_size < size:
                    files.write_private(spare, b" " * size)

    def write_after(self, error: OSError, path: Path, text: str) -> None:
        """Repeats the write that has failed with ``error``, if a spare file helps. Otherwise raises OSError."""
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            for spare in self._spares:
                with contextlib.suppress(FileNotFoundError), files.beside(path) as temporary:
                    spare.rename(temporary)  # first, so that no other process takes the same one
                    with temporary.open("r+b") as file:
                        file.write(text.encode())
                        file.truncate()
                    return
        raise error

    def remove(self) -> None:
        shutil.rmtree(self._folder, ignore_errors=True)
