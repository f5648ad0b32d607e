"""The silo's side of a job: turns a task into an update or an evaluation.

A simulation is only useful if it computes what the real job would. So there is one implementation of what a silo does,
and it works on batches. A real silo is a batch of one client, and a simulation passes many virtual clients at once.
What differs between the two, such as the clock and where an error is reported, is in the `UserTaskWorker` that the
participant is given.

The participant runs the algorithm's client-side logic, if there is any, and has the caller call the user's code. It
returns the replies together with each client's next state.

It does no IO and stores nothing. A new state counts only once the server has committed the round, and its owner keeps
it until then. So an update that is refused or comes too late leaves no trace in the silo.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

import numpy as np

from umbel.core.caller import TRAINING_LOSS, UserTaskWorker
from umbel.core.int4_update import Int4Updates
from umbel.core.task_batch import Bytes, JoinedJob, Measurement, TaskBatch, TrainedBatch
from umbel.sdk.api import Unsuitable
from umbel.sdk.steps import Progress
from umbel.tensors import codecs
from umbel.tensors.difference import Difference

if TYPE_CHECKING:
    from umbel.algorithms.algorithm import Algorithm


class Participant:
    """The silo's side of a job: it answers tasks for one real silo, or for a batch of virtual clients.

    ``reply`` is a real silo's memory for a whole reply. Raises StrategyError if the job's algorithm is unknown.
    """

    def __init__(self, caller: UserTaskWorker, reply: Bytes | None = None) -> None:
        self.caller = caller
        job = caller.job
        self._job = job
        self._reply = reply
        self._algorithm = _algorithm(job) if job.whole_replies else None
        self._difference = Difference(job.model, job.query.up)
        self._int4 = Int4Updates(job, reply) if job.codec == codecs.INT4 and not caller.follows else None

    @property
    def records(self) -> bool:
        """Whether a training keeps the weights of each step."""
        return self._algorithm is not None and self._algorithm.records

    @property
    def has_own_models(self) -> bool:
        """Whether clients evaluate something else than the global model."""
        return bool(self._job.local_parameters) or (self._algorithm is not None and self._algorithm.is_personal)

    def train(self, batch: TaskBatch) -> TrainedBatch:
        query = self._job.query
        wanted = batch.training_loss and self._job.noise is None  # that number has no noise, whatever a task asks for
        losses = self.caller.training_losses(replace(batch, model=query.model_in(batch.model))) if wanted else []
        trained = self.caller.fit(batch) if self._algorithm is None else self._by_algorithm(self._algorithm, batch)
        for place, loss in enumerate(losses):
            if isinstance(loss, str):
                trained.failed[place] = loss
            else:
                trained.scalars[place] = {**trained.scalars[place], TRAINING_LOSS: loss}
        return trained if self._int4 is None else self._int4.encode(batch, trained)

    def _by_algorithm(self, algorithm: Algorithm, batch: TaskBatch) -> TrainedBatch:
        from umbel.core.client_algorithm import SiloHalf

        query = self._job.query
        replies = query.reply.rows(len(batch.silos)) if self._reply is None else self._reply[np.newaxis]
        return SiloHalf(algorithm, self.caller, self._difference, batch).train(replies)

    def evaluate(self, batch: TaskBatch) -> list[Measurement | str]:
        if batch.central:
            return self.caller.evaluate(replace(batch, model=self._job.query.model_in(batch.model)))
        return self.caller.evaluate(self.own_models(batch))

    def own_parameters(self, batch: TaskBatch) -> dict[str, Any]:
        """Returns the tensors that the work's one client evaluates. They are valid until the caller is used again."""
        return self.caller.arguments(self.own_models(batch), 0, Progress())[0]

    def own_models(self, batch: TaskBatch) -> TaskBatch:
        """Returns the work with the models that the clients use: personal ones, or the global one."""
        if self._algorithm is None:
            return batch
        from umbel.core.client_algorithm import SiloHalf

        return replace(batch, model=SiloHalf(self._algorithm, self.caller, self._difference, batch).own_models())


def _algorithm(job: JoinedJob) -> Algorithm:
    """The algorithms are imported only here. They bring the manifest along, which would slow every silo's start."""
    from umbel.algorithms import create, query_of
    from umbel.algorithms.algorithm import Algorithm

    made = create(job.algorithm, job.parameters) if job.algorithm else Algorithm({"serverLearningRate": 1.0})
    if not isinstance(made, Algorithm) or query_of(made, job.model) != job.query:
        raise Unsuitable(f"{job.algorithm} is not the same here as at the server; use the job's version of its code")
    return made
