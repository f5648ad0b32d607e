"""The clients that train in buffered mode, in the order in which they will answer.

A client that still trains when a round closes goes on with the model that it has. The code of a client is called when
its answer is about to be needed, together with that of others that have the same task.
"""

from bisect import insort
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from umbel.aggregation.checks import ValueCheck
from umbel.core.silo_state import from_bytes, to_bytes
from umbel.core.task_batch import Bytes, FailedCall, TaskBatch, TrainedBatch
from umbel.core.training_notes import NO_NOTES, TrainingNotes
from umbel.simulation.population.devices import Participation
from umbel.simulation.virtual_network import ReceivedReplies
from umbel.tensors.layout import Array


@dataclass(frozen=True, slots=True)
class SimulatedTask:
    """A request to train in one attempt at a round, with the ``model`` to start from and its ``version``."""

    round: int
    attempt: int
    model: Bytes
    version: int


@dataclass(frozen=True, slots=True)
class PendingTask:
    """One client's unfinished work on a task.

    ``number`` counts the tasks. If two clients answer at the same time, the one that was invited first comes first.
    """

    visit: Participation
    task: SimulatedTask
    number: int


class PendingTasks:
    """The tasks whose answers are still to come in buffered mode, in the order of their arrival.

    Args:
        prepare: A function that creates the work of some clients.
        train: A function that does pieces of work, and returns what the server receives.
        batch: How many clients are trained in one call.
        ahead: For how many of the next answers the clients are trained at a time.
    """

    def __init__(
        self,
        prepare: Callable[[SimulatedTask, Sequence[Participation]], TaskBatch],
        train: Callable[[Iterable[TaskBatch]], Iterator[ReceivedReplies]],
        batch: int,
        ahead: int,
    ) -> None:
        self._prepare = prepare
        self._train = train
        self._batch = batch
        self._ahead = ahead
        self._waiting: list[PendingTask] = []
        self._given = 0
        self._trained: dict[str, tuple[ReceivedReplies, int]] = {}  # by silo, with its row

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def add(self, task: SimulatedTask, visits: Iterable[Participation]) -> None:
        for visit in visits:
            self._given += 1
            insort(
                self._waiting,
                PendingTask(visit, task, self._given),
                key=lambda pending: (pending.visit.at, pending.number),
            )

    def cancel(self, silo: str) -> None:
        self._waiting = [pending for pending in self._waiting if pending.visit.silo != silo]
        self._trained.pop(silo, None)

    @property
    def next_at(self) -> float:
        """Returns the time of the next answer."""
        return self._waiting[0].visit.at

    def take(self) -> tuple[PendingTask, ReceivedReplies | None, int]:
        """Returns the next answer, with its row. It is None if the client has dropped out."""
        pending = self._waiting[0]
        if pending.visit.share > 0.0 and pending.visit.silo not in self._trained:
            self._train_ahead()
        del self._waiting[0]
        replies, row = self._trained.pop(pending.visit.silo, (None, 0))
        return pending, replies, row

    def _train_ahead(self) -> None:
        groups: dict[tuple[int, int], tuple[SimulatedTask, list[Participation]]] = {}
        for pending in self._waiting[: self._ahead]:
            task = pending.task
            visit = pending.visit
            if visit.share > 0.0 and visit.silo not in self._trained:
                groups.setdefault((task.round, task.attempt), (task, []))[1].append(visit)
        works = (
            self._prepare(task, visits[start : start + self._batch])
            for task, visits in groups.values()
            for start in range(0, len(visits), self._batch)
        )
        for received in self._train(works):
            for row, silo in enumerate(received.work.silos):
                self._trained[silo] = received, row

    # ---- a checkpoint

    def save(self) -> tuple[dict[str, Any], dict[str, Array]]:
        """Returns values for JSON, and arrays. A client that was trained ahead is not trained again after `restore`,
        since it may have written files."""
        arrays: dict[str, Array] = {}
        models: dict[int, str] = {}  # their names, by identity
        waiting = []
        for pending in self._waiting:
            task = pending.task
            visit = pending.visit
            model = models.setdefault(id(task.model), f"model/{len(models)}")
            arrays[model] = task.model
            entry = {"silo": visit.silo, "at": visit.at, "share": visit.share, "number": pending.number}
            entry |= {"round": task.round, "attempt": task.attempt, "version": task.version, "model": model}
            if visit.silo in self._trained:
                received, row = self._trained[visit.silo]
                entry["answer"] = _answer_to_json(received, row)
                arrays[f"reply/{visit.silo}"] = received.replies[row]
                arrays[f"state/{visit.silo}"] = np.frombuffer(to_bytes(received.trained.states[row]), np.uint8)
            waiting.append(entry)
        return {"given": self._given, "waiting": waiting}, arrays

    def restore(self, data: Mapping[str, Any], arrays: Mapping[str, Any]) -> None:
        self._given = data["given"]
        for entry in data["waiting"]:
            silo = entry["silo"]
            task = SimulatedTask(entry["round"], entry["attempt"], arrays[entry["model"]], entry["version"])
            self._waiting.append(PendingTask(Participation(entry["at"], silo, entry["share"]), task, entry["number"]))
            if "answer" in entry:
                work = TaskBatch(task.model, task.version, task.round, [silo])
                self._trained[silo] = _answer_from_json(work, entry["answer"], arrays), 0


def _answer_to_json(received: ReceivedReplies, row: int) -> dict[str, Any]:
    trained = received.trained
    examined = received.examined[row]
    notes = trained.notes.get(row, NO_NOTES)
    return {
        "steps": [trained.done[row], trained.planned[row]],
        "scalars": dict(trained.scalars[row]),
        "gradients": trained.gradients[row],
        "cutShort": notes.cut_short,
        "columns": notes.columns,
        "failure": trained.failed[row].message if row in trained.failed else None,
        "norm": examined.norm,
        "fault": examined.fault,
        "codecErrors": received.errors[row],
    }


def _answer_from_json(work: TaskBatch, data: Mapping[str, Any], arrays: Mapping[str, Any]) -> ReceivedReplies:
    (silo,) = work.silos
    (done, planned) = data["steps"]
    replies = arrays[f"reply/{silo}"][np.newaxis]
    state = from_bytes(arrays[f"state/{silo}"].tobytes())
    trained = TrainedBatch(
        models=replies,
        done=[done],
        planned=[planned],
        scalars=[data["scalars"]],
        gradients=[data["gradients"]],
        states=[state],
    )
    trained.failed = {} if data["failure"] is None else {0: FailedCall(data["failure"])}
    trained.notes = {0: TrainingNotes(cut_short=data["cutShort"], columns=tuple(data.get("columns", ())))}
    return ReceivedReplies(work, trained, replies, [ValueCheck(data["norm"], data["fault"])], [data["codecErrors"]])
