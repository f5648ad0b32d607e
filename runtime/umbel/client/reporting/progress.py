"""Progress events for a silo's terminal: each round's end, the open task, and outages.

The events go to a dedicated logger. They are shown only if `umbel join` has started the client.
"""

import logging
from collections.abc import Mapping
from dataclasses import dataclass

from umbel.common.contracts.script_length import UNCAPPED
from umbel.wire import umbel_pb2 as pb

events = logging.getLogger("umbel.progress")
events.propagate = False

DETAIL = "is_detail"  # an attribute of the log's warnings that an event already sums up


@dataclass(frozen=True, slots=True)
class RoundEnded:
    """The end of a round.

    Attributes:
        total: The job's number of rounds, or 0 if it has no cap, or no task has stated it.
        metrics: The pooled metrics, if they were released for this round.
    """

    round: int
    total: int
    metrics: Mapping[str, float]


@dataclass(frozen=True, slots=True)
class TaskGiven:
    round: int
    is_training: bool
    seconds_left: float


@dataclass(frozen=True, slots=True)
class OutageBegan:
    """The server cannot be reached. There is one such event, however often the client tries."""


@dataclass(frozen=True, slots=True)
class PreparationClosed:
    """The server of ``spec.prepare`` has ended its session in order. It does so when it is done, or is stopped."""


class RoundProgress:
    """Tells from the server's messages when a round has ended, since there is no message for that."""

    def __init__(self) -> None:
        self._last_ended = 0
        self._last_evaluated = 0
        self._total = 0

    def note_task(self, task: pb.Task) -> None:
        self._total = 0 if task.rounds == UNCAPPED else task.rounds
        self._end_round(task.committed.pooled_round, task.committed)
        # A training is sent before the last round's metrics are released, so those come only with the task after it.
        awaits_metrics = task.phase == pb.TRAIN and self._last_evaluated == task.round - 1
        if not awaits_metrics:
            self._end_round(task.round - 1, task.committed)
        if task.phase == pb.EVALUATE:
            self._last_evaluated = task.round
        only_ends_script = 0 < task.rounds < task.round
        if not only_ends_script:
            events.info(TaskGiven(task.round, task.phase == pb.TRAIN, task.seconds_left))

    def note_end(self, finished: pb.Finished) -> None:
        self._end_round(finished.committed.pooled_round, finished.committed)
        self._end_round(finished.model_version, finished.committed)

    def _end_round(self, number: int, committed: pb.Committed) -> None:
        if number > self._last_ended:
            self._last_ended = number
            metrics = dict(committed.pooled) if committed.pooled_round == number else {}
            events.info(RoundEnded(number, self._total, metrics))
