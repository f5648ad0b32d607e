"""A device's count of what it has spent in a job whose server adds the noise.

The server plans its noise for a number of sums with one device in them. It cannot recognize a device that returns, and
may lose its own state, so the guarantee rests on this count. A task is counted on the disk before its work begins.
Thus nothing uncounted is ever sent, and the count does not depend on the device's data.
"""

import contextlib
import fcntl
import json
import math
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from umbel.common import files
from umbel.errors import UmbelError
from umbel.privacy.count_copies import JobCopy, are_counts
from umbel.privacy.rdp_accountant import BudgetPlan

FILE = "participations.json"  # the count of each job, by its uid
LOCK_FILE = "participations.lock"
MARKER_FILE = "has-participated"  # tells a lost count from a first start
COPY_NAME = "participations"  # of the count in `count_copies`
WHOLE_BUDGET = 10**9  # without maxParticipations, the count is in billionths of the budget


class CountUnusable(UmbelError):
    """The device cannot keep its count, so it must not take part."""


class TaskId(NamedTuple):
    """The fields of a task that identify the one sum which its result can enter."""

    epoch: int
    phase: int
    round: int
    attempt: int


class TaskCosts(NamedTuple):
    """What a training and an evaluation add to a device's count, and how high that count may get."""

    training: int
    evaluation: int
    bound: int

    @classmethod
    def of(cls, noise: Mapping[str, Any]) -> TaskCosts:
        """Takes the fields of `NoiseTerms`. Raises CountUnusable."""
        if "max_participations" in noise:
            return cls(1, 1, noise["max_participations"])
        planned = {name: noise.get(name) for name in ("rounds", "evaluations")}
        if not are_counts(planned):
            raise CountUnusable("the server's privacy terms have no numbers of rounds and evaluations; upgrade it")
        plan = BudgetPlan.of(noise["rounds"], noise["evaluations"])
        # A kind of task that the job has not planned is never affordable.
        training = math.ceil(plan.training * WHOLE_BUDGET) or WHOLE_BUDGET + 1
        evaluation = math.ceil(plan.evaluation * WHOLE_BUDGET) or WHOLE_BUDGET + 1
        return cls(training, evaluation, WHOLE_BUDGET)


class ParticipationCount:
    """The count in the folder ``state``, which is locked until `close`. Raises CountUnusable.

    If the count differs from its ``copy``, the higher one holds.
    """

    def __init__(self, state: Path, job_uid: str, copy: JobCopy | None = None) -> None:
        self._copy = copy
        self._path = state / FILE
        self._job_uid = job_uid
        self._last_task: TaskId | None = None
        try:
            state.mkdir(parents=True, exist_ok=True)
            self._lock = (state / LOCK_FILE).open("ab")
        except OSError as error:
            raise CountUnusable(f"{state}: {error.strerror}; --state must be a writable folder") from None
        try:
            # Two clients of one device would have two names, and could both be in one sum.
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            self._counts = read_counts(self._path)
        except BlockingIOError:
            self.close()
            raise CountUnusable(
                f"{state}: another client is counting its participations here; stop that client"
            ) from None
        except (OSError, ValueError) as error:
            self.close()
            fault = f"the count of participations cannot be read ({error})"
            raise CountUnusable(f"{self._path}: {fault}; keep this device out of the job") from None
        if self._counts:  # an older client wrote no marker
            with contextlib.suppress(OSError):
                self._write_marker()

    def remaining(self, bound: int) -> int:
        return max(0, bound - self._used())

    def _used(self) -> int:
        return max(self._counts.get(self._job_uid, 0), self._copy.get(COPY_NAME) if self._copy else 0)

    def charge(self, task: TaskId, bound: int, cost: int = 1) -> bool:
        """Counts a task, and returns whether the device may do it. Raises OSError, and then it may not."""
        # A new session repeats the open task, for which the server takes one result from each name. A client that
        # starts again has a new name, so this exception is not stored.
        if task == self._last_task:
            return True
        if self.remaining(bound) < cost:
            return False
        counts = self._counts | {self._job_uid: self._used() + cost}
        files.replace(self._path, json.dumps(counts).encode(), durable=True)
        self._counts = counts
        self._write_marker()
        if self._copy:
            self._copy.raise_to({COPY_NAME: counts[self._job_uid]})
        self._last_task = task
        return True

    def end_task(self) -> None:
        """Makes the last task count again if it is repeated, because its result may be in a sum by then."""
        self._last_task = None

    def close(self) -> None:
        self._lock.close()

    def _write_marker(self) -> None:
        marker = self._path.with_name(MARKER_FILE)
        if not marker.exists():
            files.replace(marker, b"", durable=True)


def read_counts(path: Path) -> dict[str, int]:
    """Returns the stored participation counts, which are empty if the device has never counted a task.

    Raises:
        OSError: The file cannot be read.
        ValueError: The file is corrupt, or was lost.
    """
    try:
        counts = json.loads(path.read_bytes())
    except FileNotFoundError:
        if files.exists(path.with_name(MARKER_FILE)):
            raise ValueError("it is missing, although this device has counted tasks") from None
        return {}
    if not are_counts(counts):
        raise ValueError("it is corrupt")
    return dict(counts)
