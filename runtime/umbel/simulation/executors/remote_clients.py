"""The common part of clients that train in other processes, on this machine or on others."""

import math
from abc import abstractmethod
from collections.abc import Generator, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from umbel.core.task_batch import TaskBatch
from umbel.simulation.clients import Answers, Clients, Results
from umbel.simulation.executors.executor import SAME, WorkerSetup

COUNTED = 64  # clients whose examples are counted in one call; that is fast, so that more calls would cost more


@dataclass(frozen=True)
class DivisionRules:
    """The rules for dividing a round's clients among processes.

    Attributes:
        most: How many clients are trained in one call.
        free: Whether the result stays the same if a call trains fewer.
        by_silo: Whether each silo must stay in one process, because its client may keep something between rounds.
    """

    most: int
    free: bool = False
    by_silo: bool = False

    def size(self, updates: int, pieces: int) -> int:
        """Returns how many clients are trained in one call."""
        if self.by_silo:
            return 1
        return min(self.most, math.ceil(updates / pieces)) if self.free else self.most


class RemoteClients(Clients):
    """The virtual clients of a job, trained in other processes.

    Args:
        pieces: Into how many pieces a round should be divided, as far as ``division`` allows.
    """

    def __init__(self, setup: WorkerSetup, division: DivisionRules, pieces: int) -> None:
        super().__init__(setup.plan, setup.job)
        self.batch = division.size(setup.plan.job.spec.rounds.updates or 1, pieces)
        self._counted = 1 if division.by_silo else max(self.batch, COUNTED)

    def dry_run(self, work: TaskBatch) -> list[str]:
        return [digest for _, digests in self.each("dry_run", [work]) for digest in digests]

    def count(self, silos: Sequence[str]) -> list[int]:
        works = [
            TaskBatch(SAME, version=0, round=0, silos=silos[n : n + self._counted])
            for n in range(0, len(silos), self._counted)
        ]
        return [count for _, counts in self.each("count", works) for count in counts]

    def train_each(self, works: Iterable[TaskBatch]) -> Results:
        return self.each("train", works)

    def evaluate_each(self, works: Iterable[TaskBatch]) -> Answers:
        return self.each("evaluate", works)

    @abstractmethod
    def each(self, method: str, works: Iterable[TaskBatch]) -> Generator[tuple[TaskBatch, Any]]:
        """Yields each batch with its answer, in order, while the processes already work on later batches.

        Args:
            method: See ``Executor.execute``.
        """
