"""A second copy of every count in a device's state, so that restoring or deleting one file lowers none of them."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from umbel.common import files

FILE = "count-copies.json"  # for each counted job, oldest first: its counts by their names


class CountCopies:
    """The copies in the folder ``state``, which the caller has locked. They only ever grow.

    Raises:
        OSError: The file cannot be read.
        ValueError: The file is corrupt.
    """

    def __init__(self, state: Path) -> None:
        self._path = state / FILE
        try:
            stored = json.loads(self._path.read_bytes())
        except FileNotFoundError:
            stored = {}
        if not isinstance(stored, dict) or not all(map(are_counts, stored.values())):
            raise ValueError("it is corrupt")
        self._jobs: dict[str, dict[str, int]] = stored

    @property
    def jobs(self) -> list[str]:
        return list(self._jobs)

    def count(self, uid: str, name: str) -> int:
        return self._jobs.get(uid, {}).get(name, 0)

    def raise_to(self, jobs: Mapping[str, Mapping[str, int]]) -> None:
        """Adds the jobs, and raises their counts. Returns once that is on the disk. Raises OSError."""
        raised = dict(self._jobs)
        for uid, counts in jobs.items():
            higher = {name: count for name, count in counts.items() if count > self.count(uid, name)}
            raised[uid] = raised.get(uid, {}) | higher
        if raised != self._jobs:
            files.replace(self._path, json.dumps(raised).encode(), durable=True)
            self._jobs = raised


class JobCopy(NamedTuple):
    """The copies of one job's counts."""

    copies: CountCopies
    uid: str

    def get(self, name: str) -> int:
        return self.copies.count(self.uid, name)

    def raise_to(self, counts: Mapping[str, int]) -> None:
        self.copies.raise_to({self.uid: counts})


def are_counts(value: object) -> bool:
    """Whether a value from JSON maps names to counts."""
    return isinstance(value, dict) and all(type(count) is int and count >= 0 for count in value.values())
