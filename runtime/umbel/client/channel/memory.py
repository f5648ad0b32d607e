"""Memory that the two processes of a client share.

It has no name, and is freed when the last process that maps it ends. A pod's /dev/shm is not used, because
it has only 64 MiB by default.
"""

import ctypes
import mmap
import os
import secrets
import sys
import tempfile
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from umbel.core.task_batch import JoinedJob

MFD_CLOEXEC = 1


class Buffers(NamedTuple):
    """The arrays in shared memory that a job needs.

    Attributes:
        broadcast: What the server has sent.
        working: The copy of the model that the user's code changes.
        reply: None unless the participant builds the reply.
    """

    broadcast: NDArray[np.uint8]
    working: NDArray[np.uint8]
    reply: NDArray[np.uint8] | None = None


class Shared(NamedTuple):
    """The file descriptors of the memory that the two processes of a client share.

    Attributes:
        control: Backs ``Control``.
        model: Holds the received model.
        working: The user's code writes here, and the update is read from here.
        private: Carries private parameters between ranks.
    """

    control: int
    model: int
    working: int
    private: int

    @classmethod
    def create(cls) -> Shared:
        return cls(*(create(f"umbel-{name}", grows=name == "private") for name in cls._fields))

    def buffers(self, job: JoinedJob) -> Buffers:
        """Makes room for a job. A whole reply lies behind the working copy."""
        query = job.query
        start = -(-job.model.nbytes // 8) * 8
        size = start + job.reply_bytes if job.reply_bytes else job.model.nbytes
        grow(self.model, query.broadcast.nbytes)
        grow(self.working, size)
        both = view(self.working, size)
        reply = both[start:] if job.reply_bytes else None
        return Buffers(view(self.model, query.broadcast.nbytes), both[: job.model.nbytes], reply)

    def close(self) -> None:
        """Closes the descriptors. Memory that is already mapped stays usable."""
        for descriptor in self:
            os.close(descriptor)


def create(label: str, *, grows: bool = False) -> int:
    """Returns a file descriptor for new, empty shared memory.

    Args:
        label: The memory's name in /proc.
        grows: Whether the memory will be resized.
    """
    if sys.platform == "linux":
        # Conda's Python lacks `os.memfd_create`.
        descriptor = ctypes.CDLL(None, use_errno=True).memfd_create(label.encode(), MFD_CLOEXEC)
        if descriptor < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        return int(descriptor)
    if grows:  # the shared memory of macOS gets its size only once, so this is a file without a name
        with tempfile.TemporaryFile(prefix=label) as file:
            return os.dup(file.fileno())
    import _posixshmem  # type: ignore[import-not-found]  # on macOS; the standard library uses it too

    name = f"/umbel-{secrets.token_hex(8)}"
    descriptor = _posixshmem.shm_open(name, os.O_RDWR | os.O_CREAT | os.O_EXCL, mode=0o600)
    _posixshmem.shm_unlink(name)
    return int(descriptor)


def grow(descriptor: int, size: int) -> None:
    """Enlarges the memory to ``size`` bytes, if it is smaller."""
    if os.fstat(descriptor).st_size < size:
        os.ftruncate(descriptor, size)


def view(descriptor: int, size: int) -> NDArray[np.uint8]:
    """Returns the first ``size`` bytes as a writable array, aligned to a page."""
    if not size:
        return np.zeros(0, np.uint8)
    return np.frombuffer(mmap.mmap(descriptor, size), np.uint8)
