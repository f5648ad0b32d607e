"""Keeps a restarted device from being twice in one sum of a Buffered pool.

The server holds an update that arrives between two rounds, and answers once a later round has taken it. A device that
restarts meanwhile has a new name, so that round could invite it again. The noise covers only one update of each device.
"""

import contextlib
import math
from pathlib import Path

from umbel.common import files

FILE = "unanswered-upload"  # holds the job's uid and the round of the upload's task


class UploadNote:
    """A file that exists while the server has not answered a device's upload."""

    def __init__(self, state: Path, job_uid: str) -> None:
        self._path = state / FILE
        self._job_uid = job_uid
        self._inherited_round = self._read_round()  # of an upload by an earlier process; 0 if there is none

    def _read_round(self) -> float:
        try:
            job_uid, round_ = self._path.read_text("utf-8").rsplit(maxsplit=1)
            return int(round_) if job_uid == self._job_uid else 0
        except FileNotFoundError:
            return 0
        except OSError, ValueError:  # it could be any round
            return math.inf

    def see_round(self, round_: int) -> None:
        """Caps the noted round at the round of a new task.

        No earlier upload is of a later round than a new task. So an unreadable note does not count for ever.
        """
        self._inherited_round = min(self._inherited_round, round_)

    def may_count(self, oldest_round: int) -> bool:
        """Whether an earlier process's update may enter a sum that takes updates from ``oldest_round`` on.

        ``oldest_round`` is 0 if the sum takes no update from an earlier attempt.
        """
        return 0 < oldest_round <= self._inherited_round

    def write(self, round_: int) -> None:
        """Durably records that this round's update is about to be uploaded.

        Raises:
            OSError: The note cannot be written. The update must not be sent in that case.
        """
        files.replace(self._path, f"{self._job_uid} {round_}".encode(), durable=True)
        self._inherited_round = 0  # this task was not declined, so the earlier update cannot count any more

    def remove(self) -> None:
        with contextlib.suppress(OSError):  # a note that stays only makes the device decline after its next restart
            self._path.unlink()
