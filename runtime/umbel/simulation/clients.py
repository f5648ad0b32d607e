"""The interface through which a simulation calls the user's client for its virtual clients.

`one_by_one` implements it for every client. `batched_clients` trains many virtual clients at once if the user's client
can. `workers` and `on_dask` spread the work over several processes, which use one of the first two.
"""

import logging
import math
from abc import ABC, abstractmethod
from collections.abc import Generator, Iterable, Mapping, Sequence
from typing import Any

from umbel.common.contracts.failure_report import add_remedy, code_of
from umbel.core.task_batch import FailedCall, JoinedJob, Measurement, TaskBatch, TrainedBatch
from umbel.errors import UmbelError, described, place_of
from umbel.rounds.attempt import DONE
from umbel.simulation.settings import SimulationPlan

log = logging.getLogger("umbel.client")

Results = Generator[tuple[TaskBatch, TrainedBatch]]
Answers = Generator[tuple[TaskBatch, list[Measurement | FailedCall]]]

SCRIPT_ENDED = FailedCall(DONE)  # the result of a silo whose script has run to its end


class ClientError(UmbelError):
    """The error for user code that cannot be simulated. Its text is one line that names the method and the fault."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Keeps the failure code on the way from a worker, where the error's cause stays behind."""
        return type(self), self.args, {**vars(self), "code": code_of(self)}


class Clients(ABC):
    """The virtual clients of a job, wherever they train.

    Attributes:
        batch: How many clients are trained in one call.
        rounds: What the clients get as ``ctx.rounds``.
        partitions: The digests of the data's partitions, which the dry run has returned.
    """

    batch = 1
    partitions: Sequence[str] = ()
    published: Mapping[str, float] = {}  # see `Caller`
    closing_round: int = 0  # the same

    def __init__(self, plan: SimulationPlan, job: JoinedJob) -> None:
        self.plan = plan
        self.rounds = plan.job.spec.rounds.total
        self.job: JoinedJob = job

    def examples(self, silos: Sequence[str]) -> list[int]:
        """Returns the number of examples of each client. Raises ClientError."""
        counts = self.count(silos)
        most = self.plan.job.spec.limits.max_examples
        for silo, count in zip(silos, counts, strict=True):
            if not 0 <= count <= most:
                raise ClientError(
                    f"`num_examples` returned {count} for {silo}; it must be between 0 and spec.limits.maxExamples"
                )
        return counts

    def close(self) -> None:  # noqa: B027, only clients in other processes have something to end
        """End the processes that belong to the clients."""

    @abstractmethod
    def count(self, silos: Sequence[str]) -> list[int]: ...

    @abstractmethod
    def train_each(self, works: Iterable[TaskBatch]) -> Results:
        """Yields each batch with its result, in the given order."""

    @abstractmethod
    def evaluate_each(self, works: Iterable[TaskBatch]) -> Answers: ...


def fault_of(method: str, error: BaseException) -> str:
    """Returns one line about an exception of the user's code. The traceback is logged, unless Umbel raised it with a
    text that says everything."""
    if isinstance(error, UmbelError):
        text = " ".join(str(error).split())
        return text if text.startswith(f"`{method}`") else f"`{method}`: {text}"
    log.error("`%s` raised", method, exc_info=error)
    return add_remedy(f"`{method}` raised {' '.join(described(error).split())} ({place_of(error)})", error)


def allowed_steps(planned: int, share: float) -> int:
    """Returns how many steps a client completes, with the one that it is doing when its time is up."""
    return planned if share >= 1.0 else math.ceil(planned * share)
