"""File locks that also hold between the machines that share a file system.

`flock` is local to a node on GPFS, whereas POSIX locks are not. But POSIX locks do not exclude the threads of one
process. So a lock consists of both. The POSIX lock is on a second file, because NFS implements `flock` with POSIX
locks, and the two could then exclude each other.

A process loses its POSIX lock when it closes any descriptor of that file. So the second file is opened only while the
`flock` is held.
"""

import contextlib
import errno
import fcntl
import os
from collections.abc import Iterator
from pathlib import Path


def posix_file(path: Path) -> Path:
    """Returns the second file of the lock ``path``."""
    return path.with_name(f"{path.name}.posix")


@contextlib.contextmanager
def locked(path: Path, *, wait: bool = True) -> Iterator[None]:
    """Holds the lock, and creates its files if necessary.

    Raises:
        BlockingIOError: If somebody else holds the lock, and ``wait`` is false.
        OSError: If the files cannot be opened or locked.
    """
    operation = fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB
    with _opened(path, os.O_RDWR | os.O_CREAT) as first:
        fcntl.flock(first, operation)
        _create_like(posix_file(path), os.fstat(first))
        with _opened(posix_file(path), os.O_RDWR) as second:
            _lock_posix(second, operation)
            yield


def is_locked(path: Path) -> bool:
    """Raises OSError."""
    operation = fcntl.LOCK_SH | fcntl.LOCK_NB
    try:
        with _opened(path, os.O_RDONLY) as first:
            fcntl.flock(first, operation)
            with _opened(posix_file(path), os.O_RDONLY) as second:
                _lock_posix(second, operation)
    except BlockingIOError:
        return True
    except FileNotFoundError:
        pass
    return False


def _create_like(path: Path, model: os.stat_result) -> None:
    """Creates the file if it is missing. A file that root kept after sudo would lock the agent's user out."""
    with contextlib.suppress(FileExistsError), _opened(path, os.O_RDWR | os.O_CREAT | os.O_EXCL) as descriptor:
        if os.geteuid() == 0 and model.st_uid != 0:
            os.fchown(descriptor, model.st_uid, model.st_gid)


def _lock_posix(descriptor: int, operation: int) -> None:
    """Does nothing on a file system that supports only `flock`."""
    try:
        fcntl.lockf(descriptor, operation)
    except OSError as error:
        if error.errno == errno.EACCES:  # POSIX allows this instead of EAGAIN
            raise BlockingIOError(errno.EAGAIN, error.strerror) from None
        if error.errno not in (errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP):
            raise


@contextlib.contextmanager
def _opened(path: Path, flags: int) -> Iterator[int]:
    descriptor = os.open(path, flags, 0o600)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
