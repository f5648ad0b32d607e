"""Makes sure that only one server uses a state directory.

A file lock keeps out a second server while the first server runs. On a network file system the lock may get lost. The
server epoch then shows which server started later, and the earlier server can no longer write.
"""

import fcntl
import os
from pathlib import Path

from umbel.common import files
from umbel.errors import UmbelError


class StateLocked(UmbelError):
    """The error that another server uses the directory, or its epoch file is damaged. The text says what to do."""


class StateInUse(StateLocked):
    """The error that another server uses the directory."""


class StateLock:
    """A lock that is held until `release` or the end of the process.

    Attributes:
        epoch: The server epoch, which grows with every start. It is written to disk before it is used.
    """

    def __init__(self, directory: Path) -> None:
        """Locks the directory and increments the epoch.

        Raises:
            StateLocked: The lock cannot be taken, or the epoch file is damaged.
            OSError: The directory cannot be written.
        """
        directory.mkdir(parents=True, exist_ok=True)
        files.sync(directory.parent)
        self._file = os.open(directory / "lock", os.O_RDWR | os.O_CREAT, 0o600)
        try:
            self._take(directory)
            self._epoch_file = directory / "epoch"
            self.epoch = _advance(self._epoch_file)
        except BaseException:
            self.release()
            raise

    def _take(self, directory: Path) -> None:
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise StateInUse(f"{directory} is in use by another server; stop that server first") from None

    def advance(self) -> None:
        """Increments the epoch for a new server in this process, which silos and the operator treat as a restart."""
        self.epoch = _advance(self._epoch_file)

    def release(self) -> None:
        os.close(self._file)


def _advance(path: Path) -> int:
    """Increments the epoch in the file, and returns the new epoch.

    Raises:
        StateLocked: The epoch cannot be read. Clients would mistake a server that starts again at 1 for an old server.
    """
    text = path.read_text(errors="replace").strip() if files.exists(path) else "0"
    if not (text.isascii() and text.isdigit()):
        raise StateLocked(f"{path} is corrupt; replace its content with a number greater than the server's last epoch")
    epoch = int(text) + 1
    files.replace(path, str(epoch).encode(), durable=True)
    return epoch
