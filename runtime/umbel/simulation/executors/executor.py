"""Does the work of virtual clients in a process that the simulation has started, here or on another machine."""

import logging
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from umbel.client.loader import LoadError, load
from umbel.core.task_batch import Bytes, JoinedJob, TaskBatch
from umbel.sdk.api import Client
from umbel.sdk.many import ManyClients
from umbel.simulation.batched_clients import BatchedClients
from umbel.simulation.clients import ClientError
from umbel.simulation.dry_run import dry_run
from umbel.simulation.one_by_one import OneByOne
from umbel.simulation.settings import SimulationPlan
from umbel.tensors import allocator

KEEP = "keep"  # a method that only hands over the model for later work
SAME = np.empty(0, np.uint8)  # in place of a model that the process already has


@dataclass(frozen=True)
class WorkerSetup:
    """The information that a worker process needs to train virtual clients.

    Attributes:
        source: The folder with the client's module.
        log: The file for exceptions of the user's code. If it is empty, they are not logged.
    """

    plan: SimulationPlan
    job: JoinedJob
    source: str
    log: str = ""


def clients_of(app: Client, plan: SimulationPlan, job: JoinedJob) -> OneByOne:
    """Clients trained at once share their settings: where silos have some of their own, each is trained by itself."""
    if isinstance(app, ManyClients) and not plan.config.own:
        return BatchedClients(app, plan, job)
    return OneByOne(app, plan, job)


class Executor:
    """The user's client in a worker process. The constructor raises ClientError if it cannot be imported."""

    def __init__(self, setup: WorkerSetup) -> None:
        allocator.keep_freed_for_training()
        logger = logging.getLogger("umbel.client")
        logger.propagate = False
        logger.addHandler(logging.FileHandler(setup.log, delay=True) if setup.log else logging.NullHandler())
        try:
            app = load(setup.plan.job.spec.app.reference, [setup.source])
        except LoadError as error:
            raise ClientError(str(error)) from error
        self._clients = clients_of(app, setup.plan, setup.job)
        self._model: Bytes = SAME

    def execute(self, method: str, work: TaskBatch) -> Any:
        """Does one piece of work. ``method`` is `KEEP`, dry_run, count, train or evaluate. Raises ClientError."""
        if method == "dry_run":
            return dry_run(self._clients, work)
        if method == "count":
            return self._clients.count(work.silos)
        if work.model.ndim == 1:
            if len(work.model):
                self._model = work.model
            if method == KEEP:
                return None
            work = replace(work, model=self._model)
        return self._clients.train(work) if method == "train" else self._clients.measure(work)
