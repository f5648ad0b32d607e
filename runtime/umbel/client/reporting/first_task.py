"""Records that a client in a Slurm job has got a task, and has nothing to show for it yet.

The agent reads the record when the Slurm job has ended. If work never fits into the time limit, it stops submitting.
The record is removed at the first progress, so a client that is killed need not write anything.
"""

import contextlib
import json
import os
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from umbel.common import files

FILE = "first-task.json"  # in the state directory


class FirstTask:
    """The record of one client process. Outside a Slurm job it writes nothing."""

    def __init__(self, state: Path, clock: Callable[[], float] = time.monotonic) -> None:
        self._state = state
        self._clock = clock
        self._slurm_job = os.environ.get("SLURM_JOB_ID", "")
        self._has_arrived = False
        self._started = clock()
        self._preparing_seconds = 0.0

    @contextlib.contextmanager
    def preparing(self) -> Iterator[None]:
        """Excludes a block from the waiting time, because every Slurm job has to import the code and load the data."""
        began = self._clock()
        try:
            yield
        finally:
            self._preparing_seconds += self._clock() - began

    def note_task(self) -> None:
        """Writes the record, if this is the process's first task."""
        if self._has_arrived or not self._slurm_job:
            return
        self._has_arrived = True
        waited = self._clock() - self._started - self._preparing_seconds
        with contextlib.suppress(OSError):  # without the record, the agent keeps submitting
            files.replace(self._state / FILE, json.dumps({"job": self._slurm_job, "waitedSeconds": waited}).encode())


def note_progress(state: Path) -> None:
    """Removes the record, because work was finished or saved."""
    with contextlib.suppress(OSError):
        (state / FILE).unlink()


def seconds_waited(record: str, slurm_job: str) -> float | None:
    """Returns how long the client of this Slurm job was idle before its unfinished task; None if it left no such task.

    Args:
        record: The text of the file, which the job's code may have replaced.
    """
    with contextlib.suppress(ValueError, TypeError, KeyError, OverflowError, RecursionError):
        fields = json.loads(record)
        if fields["job"] == slurm_job:
            return float(fields["waitedSeconds"])
    return None
