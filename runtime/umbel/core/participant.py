"""The silo's side of a job: turns a task into an update or an evaluation.

A simulation is only useful if it computes what the real job would. So there is one implementation of what a silo does,
and it works on batches. A real silo is a batch of one client, and a simulation passes many virtual clients at once.
What differs between the two, such as the clock and where an error is reported, is in the `Caller` that the
participant is given.

The participant runs the algorithm's client-side logic, if there is any, and has the caller call the user's code. It
returns the replies together with each client's next state.

It does no IO and stores nothing. A new state counts only once the server has committed the round, and its owner keeps
it until then. So an update that is refused or comes too late leaves no trace in the silo.
"""

from dataclasses import replace
from typing import TYPE_CHECKING, Any

import numpy as np

from umbel.core.caller import TRAINING_LOSS, Caller
from umbel.core.int4_update import Int4Updates
from umbel.core.task_batch import Bytes, FailedCall, JoinedJob, Measurement, TaskBatch, TrainedBatch
from umbel.sdk.api import Unsuitable
from umbel.sdk.step_counter import StepCounter
from umbel.tensors import codecs
from umbel.tensors.difference import Difference

if TYPE_CHECKING:
    from umbel.algorithms.algorithm import Algorithm


class Participant:
    """The silo's side of a job: it answers tasks for one real silo, or for a batch of virtual clients.

    ``reply`` is a real silo's memory for a whole reply. Raises StrategyError if the job's algorithm is unknown.
    """

    def __init__(self, caller: Caller, reply: Bytes | None = None) -> None:
        self.caller = caller
        job = caller.job
        self._job = job
        self._reply = reply
        self._algorithm = _create_algorithm(job) if job.whole_replies else None
        self._difference = Difference(job.model, job.query.up)
        self._int4 = Int4Updates(job, reply) if job.codec == codecs.INT4 and not caller.follows else None

    @property
    def records(self) -> bool:
        """Whether a training keeps the weights of each step."""
        return self._algorithm is not None and self._algorithm.records

    @property
    def reply_bound(self) -> float:
        """The largest magnitude that the algorithm allows in its vectors; 0 if it sends none."""
        return float(self._algorithm.reply_bound(self._job.max_abs)) if self._algorithm and self._job.replies else 0.0

    @property
    def has_personal_models(self) -> bool:
        """Whether clients evaluate something else than the global model."""
        return bool(self._job.local_parameters) or (self._algorithm is not None and self._algorithm.is_personal)

    def train(self, batch: TaskBatch) -> TrainedBatch:
        losses: list[float | FailedCall] = []
        # This loss has no noise, so under differential privacy it is not sent, whatever a task asks for.
        if batch.training_loss and self._job.noise is None:
            losses = self.caller.compute_training_losses(replace(batch, model=self._job.query.model_in(batch.model)))
        trained = self.caller.fit(batch) if self._algorithm is None else self._run_algorithm(self._algorithm, batch)
        for row, result in enumerate(losses):
            if isinstance(result, FailedCall):
                trained.failed[row] = result
            else:
                trained.scalars[row] = {**trained.scalars[row], TRAINING_LOSS: result}
        return trained if self._int4 is None else self._int4.encode(batch, trained)

    def _run_algorithm(self, algorithm: Algorithm, batch: TaskBatch) -> TrainedBatch:
        from umbel.core.algorithm_silo import AlgorithmSilo

        query = self._job.query
        replies = query.reply.rows(len(batch.silos)) if self._reply is None else self._reply[np.newaxis]
        return AlgorithmSilo(algorithm, self.caller, self._difference, batch).train(replies)

    def evaluate(self, batch: TaskBatch) -> list[Measurement | FailedCall]:
        if batch.central:
            return self.caller.evaluate(replace(batch, model=self._job.query.model_in(batch.model)))
        return self.caller.evaluate(self.personalize(batch))

    def get_personal_weights(self, batch: TaskBatch) -> dict[str, Any]:
        """Returns the weights that a batch of one client evaluates. The next call of its code overwrites them."""
        parameters, _ = self.caller.make_arguments(self.personalize(batch), 0, StepCounter())
        return parameters

    def personalize(self, batch: TaskBatch) -> TaskBatch:
        """Returns the batch with each client's personal model in place of the global one, if the algorithm has such."""
        if self._algorithm is None:
            return batch
        from umbel.core.algorithm_silo import AlgorithmSilo

        silo = AlgorithmSilo(self._algorithm, self.caller, self._difference, batch)
        return replace(batch, model=silo.get_personal_models())


def _create_algorithm(job: JoinedJob) -> Algorithm:
    # The algorithms are imported only here. They bring the manifest along, which would slow every silo's start.
    from umbel.algorithms import create, query_of
    from umbel.algorithms.algorithm import Algorithm

    # TopK's error feedback runs inside an algorithm. If the job has none, it gets the base class, which only trains.
    algorithm = create(job.algorithm, job.parameters) if job.algorithm else Algorithm({"serverLearningRate": 1.0})
    if not isinstance(algorithm, Algorithm) or query_of(algorithm, job.model) != job.query:
        raise Unsuitable(f"{job.algorithm} differs between this silo and the server; use the job's version of its code")
    return algorithm
