"""Keeps a restarted device from being twice in one sum of a Buffered pool.

The server holds an update that arrives between two rounds, and answers once the next round has taken it. A device that
restarts meanwhile has a new name, so that round could invite it again. The noise covers only one update of each device.
"""

from __future__ import annotations

import contextlib
from pathlib import Path

from umbel.common import files

FILE = "unanswered-upload"  # holds the job's uid


class UploadNote:
    """A file that exists while the server has not answered a device's upload.

    ``is_inherited``: an earlier process has left it, so the device has to decline its next training.
    """

    def __init__(self, state: Path, job_uid: str) -> None:
        self._path = state / FILE
        self._job_uid = job_uid.encode()
        try:
            self.is_inherited = self._path.read_bytes() == self._job_uid
        except OSError as error:
            self.is_inherited = not isinstance(error, FileNotFoundError)

    def write(self) -> None:
        """Raises OSError, and then the update must not be sent."""
        files.replace(self._path, self._job_uid, durable=True)

    def remove(self) -> None:
        self.is_inherited = False
        with contextlib.suppress(OSError):  # a note that stays only costs one task after the next restart
            self._path.unlink()
