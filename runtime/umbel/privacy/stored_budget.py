"""Counts a silo's attempts against the job's privacy budget, on disk and before they begin."""

import json
from pathlib import Path

from umbel.common import files
from umbel.privacy.count_copies import JobCopy
from umbel.privacy.rdp_accountant import BudgetPlan

FILE = "budget.json"
KINDS = ("trainings", "evaluations")


class StoredBudget:
    """The count of a silo's attempts against the privacy budget, in a file.

    If the file cannot be read, the whole budget counts as spent. If there is no file, the silo assumes that it took
    part in all earlier rounds. The count belongs to the state folder and not to a job's uid, since the server chooses
    the uid. A device also keeps a ``copy`` of the count, and the higher one holds.
    """

    def __init__(self, state: Path, plan: BudgetPlan, copy: JobCopy | None = None) -> None:
        self._copy = copy
        self._path = state / FILE
        self._max_attempts = {"trainings": plan.trainings, "evaluations": plan.evaluations}
        self._spent: dict[str, int] | None = None  # None without a file, until a task names the round
        try:
            self._spent = read_spent(self._path)
        except OSError, ValueError:
            self._spent = dict(self._max_attempts)

    def _get_spent(self, round_: int) -> dict[str, int]:
        if self._spent is None:
            # The file may have been lost. Assume every earlier round, and the same share of the evaluations.
            earlier_rounds = max(0, round_ - 1)
            evaluations = earlier_rounds * self._max_attempts["evaluations"] // max(1, self._max_attempts["trainings"])
            self._spent = {"trainings": earlier_rounds, "evaluations": evaluations}
        if self._copy:
            self._spent = {kind: max(count, self._copy.get(kind)) for kind, count in self._spent.items()}
        return self._spent

    def has_room(self, kind: str, round_: int, attempts: int = 1) -> bool:
        """Returns whether the budget allows so many more attempts.

        Args:
            kind: "trainings" or "evaluations".
        """
        return self._get_spent(round_)[kind] + attempts <= self._max_attempts[kind]

    def charge(self, kind: str, round_: int) -> None:
        """Counts one attempt, and returns once that is on the disk. Raises OSError."""
        spent = self._get_spent(round_)
        spent[kind] += 1
        files.replace(self._path, json.dumps(spent).encode(), durable=True)
        if self._copy:
            self._copy.raise_to(spent)


def read_spent(path: Path) -> dict[str, int] | None:
    """Returns the stored attempts of each kind, or None if there is no file.

    Raises:
        OSError: The file cannot be read.
        ValueError: The file is corrupt.
    """
    try:
        stored = json.loads(path.read_text("utf-8"))
        return {kind: int(stored[kind]) for kind in KINDS}
    except FileNotFoundError:
        return None
    except TypeError, KeyError:
        raise ValueError("it is corrupt") from None
