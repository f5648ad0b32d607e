"""Spreads the virtual clients of a simulation over the workers of a Dask cluster.

The cluster is somebody else's: dask-jobqueue starts one on Slurm, Dask's operator on Kubernetes, and ``dask scheduler``
with ``dask worker`` by hand. Its workers need Umbel and what the client's code imports.

Every task costs Dask some milliseconds, and so does every result that is fetched by itself. Therefore there are few
tasks, which are given together, and their results are fetched together.
"""

import pickle
import uuid
from collections import deque
from collections.abc import Generator, Iterable, Sequence
from dataclasses import replace
from itertools import islice, takewhile
from pathlib import Path
from typing import Any

import distributed

from umbel.core.task_batch import TaskBatch
from umbel.simulation.clients import ClientError
from umbel.simulation.executors.dask_worker import SharedSetup, perform
from umbel.simulation.executors.executor import KEEP, SAME, WorkerSetup
from umbel.simulation.executors.remote_clients import DivisionRules, RemoteClients
from umbel.simulation.executors.workers import checked
from umbel.simulation.settings import CENTRAL, TEST

PIECES = 6  # pieces of a round for each thread of the cluster; all of them are given at once
CONNECT_SECONDS = 10
LARGEST_SOURCE = 10 << 20  # bytes of all modules beside the client's
SMALL = 100_000  # bytes of a model that each piece of work brings along

Given = deque[tuple[TaskBatch, Any]]


class OnDask(RemoteClients):
    """The virtual clients of a job, trained on the Dask cluster at ``address``, such as tcp://host:8786.

    The constructor raises ClientError if there is no scheduler, or if it has no workers.
    """

    def __init__(self, setup: WorkerSetup, address: str, division: DivisionRules) -> None:
        try:
            self._cluster = distributed.Client(address, timeout=CONNECT_SECONDS, set_as_default=False)
        except (OSError, ValueError) as error:
            raise ClientError(f"cannot connect to a Dask scheduler at {address} ({error}); is it running?") from error
        threads = self._cluster.nthreads()
        if not threads:
            self.close()
            raise ClientError(
                f"the Dask scheduler at {address} has no workers; start some with `dask worker {address}`"
            )
        self._ahead = PIECES * sum(threads.values())
        super().__init__(setup, division, self._ahead)
        workers = sorted(threads)
        names = (*setup.plan.names, CENTRAL, TEST) if division.by_silo else ()
        self._owners = {silo: workers[number % len(workers)] for number, silo in enumerate(names)}
        self._common = self._send_to_all_workers(SharedSetup(uuid.uuid4().hex, setup, modules(Path(setup.source))))
        self._version = -1
        self._model: Any = None  # the one of this version, if it is not small

    def close(self) -> None:
        self._cluster.close()

    def each(self, method: str, works: Iterable[TaskBatch]) -> Generator[tuple[TaskBatch, Any]]:
        coming = iter(works)
        given: Given = deque()
        try:
            while True:
                if 2 * len(given) <= self._ahead:
                    given += self._give(method, list(islice(coming, self._ahead - len(given))))
                if not given:
                    return
                for answer in self._fetch(given):
                    yield given.popleft()[0], checked(pickle.loads(answer))  # noqa: S301  (Dask does the same with any result)
        finally:
            if given:  # the round was closed early
                self._cluster.cancel([future for _, future in given])

    def _give(self, method: str, works: Sequence[TaskBatch]) -> list[tuple[TaskBatch, Any]]:
        models = [None if method == "count" else self._model_of(work) for work in works]
        requests = [
            pickle.dumps((method, work if model is None else replace(work, model=SAME)))
            for work, model in zip(works, models, strict=True)
        ]
        if not self._owners:
            return list(zip(works, self._map(requests, models), strict=True)) if works else []
        return [
            (work, self._map([request], [model], workers=[self._owners[work.silos[0]]], allow_other_workers=True)[0])
            for work, request, model in zip(works, requests, models, strict=True)
        ]

    def _map(self, requests: Sequence[bytes], models: Sequence[Any], **where: Any) -> Any:
        return self._cluster.map(perform, requests, models, common=self._common, pure=False, **where)

    def _model_of(self, work: TaskBatch) -> Any:
        """Returns the model as the workers have it; None if the work brings it along."""
        if work.model.ndim > 1 or work.model.nbytes <= SMALL:
            return None
        if work.version != self._version:
            request = pickle.dumps((KEEP, TaskBatch(work.model, work.version, work.round, silos=())))
            self._version = work.version
            self._model = self._send_to_all_workers((work.version, request))
        return self._model

    def _send_to_all_workers(self, value: Any) -> Any:
        """Send a value to all workers once."""
        return self._cluster.scatter(value, broadcast=True, hash=False)

    def _fetch(self, given: Given) -> Any:
        """Wait for the first answer. Returns it, and those after it that are there too."""
        first, *others = [future for _, future in given]
        try:
            first.exception()  # waits for the end of the task, but fetches no answer
            return self._cluster.gather([first, *takewhile(distributed.Future.done, others)])
        except ClientError:
            raise
        except Exception as error:  # raised by Dask, or by an import on the worker
            raise ClientError(f"the Dask cluster failed to run the task: {type(error).__name__}: {error}") from error


def modules(folder: Path) -> dict[str, bytes]:
    """Returns the modules beside the client's, by their paths, for workers that do not see the folder."""
    files = [path for path in sorted(folder.rglob("*.py")) if not any(part.startswith(".") for part in path.parts)]
    if sum(path.stat().st_size for path in files) > LARGEST_SOURCE:
        return {}
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in files}
