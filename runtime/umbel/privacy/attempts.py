"""Counts a silo's attempts against the job's privacy budget, on disk and before they begin."""

from __future__ import annotations

import json
from pathlib import Path

from umbel.common import files
from umbel.privacy.rdp_accountant import BudgetPlan

FILE = "budget.json"


class StoredBudget:
    """The count of a silo's attempts against the privacy budget, in a file.

    If the file cannot be read, the whole budget counts as spent. If there is no file, the silo assumes that it took
    part in all earlier rounds. The count belongs to the state folder and not to a job's uid, since the server chooses
    the uid.
    """

    def __init__(self, state: Path, plan: BudgetPlan) -> None:
        self._path = state / FILE
        self._most = {"trainings": plan.trainings, "evaluations": plan.evaluations}
        self._spent: dict[str, int] | None = None
        try:
            stored = json.loads(self._path.read_text("utf-8"))
            self._spent = {kind: int(stored[kind]) for kind in self._most}
        except FileNotFoundError:
            pass
        except (OSError, ValueError, TypeError, KeyError):
            self._spent = dict(self._most)

    def _counts(self, round_: int) -> dict[str, int]:
        if self._spent is None:
            earlier = max(0, round_ - 1)
            evaluations = earlier * self._most["evaluations"] // max(1, self._most["trainings"])
            self._spent = {"trainings": earlier, "evaluations": evaluations}
        return self._spent

    def has_room(self, kind: str, round_: int) -> bool:
        """``kind``: trainings or evaluations."""
        return self._counts(round_)[kind] < self._most[kind]

    def charge(self, kind: str, round_: int) -> None:
        """Raises OSError."""
        counts = self._counts(round_)
        counts[kind] += 1
        files.replace(self._path, json.dumps(counts).encode(), durable=True)
