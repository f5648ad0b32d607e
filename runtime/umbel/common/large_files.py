"""Writes large files past the page cache, where the system can do that.

A checkpoint is read only after a restart. Finding fresh pages of the cache for it takes several times the CPU time of
the copy itself, and they count against a pod's memory.
"""

import errno
import fcntl
import mmap
import os
from collections.abc import Callable, Iterable
from typing import BinaryIO

BLOCK_BYTES = 4 * 1024 * 1024
DIRECT: int = getattr(os, "O_DIRECT", 0)  # macOS lacks it


def write(file: BinaryIO, pieces: Iterable[memoryview], digest: Callable[[memoryview], object]) -> None:
    """Writes bytes to an empty file, and passes them to ``digest``. The caller syncs the file. Raises OSError."""
    block = memoryview(mmap.mmap(-1, BLOCK_BYTES, mmap.MAP_PRIVATE))  # aligned, as direct writes have to be
    filled = 0
    for piece in pieces:
        rest = piece
        while rest:
            count = min(len(rest), BLOCK_BYTES - filled)
            block[filled : filled + count] = rest[:count]
            rest = rest[count:]
            filled += count
            if filled == BLOCK_BYTES:
                digest(block)
                written = _write_directly(file.fileno(), block)
                file.write(block[written:])
                file.flush()
                filled = 0
    digest(block[:filled])
    file.write(block[:filled])


def _write_directly(descriptor: int, block: memoryview) -> int:
    """Returns the number of written bytes, which is 0 if the file system has no direct writes."""
    flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
    try:
        fcntl.fcntl(descriptor, fcntl.F_SETFL, flags | DIRECT)
        return os.write(descriptor, block)
    except OSError as error:
        if error.errno in (errno.EINVAL, errno.EOPNOTSUPP):
            return 0
        raise
    finally:
        fcntl.fcntl(descriptor, fcntl.F_SETFL, flags)
