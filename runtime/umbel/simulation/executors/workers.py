"""Spreads the virtual clients of a simulation over several processes of this machine.

The results are the same as those of one process. They are taken in the order in which the work was given, and the
random numbers of a client depend on its name.
"""

import os
import signal
import socket
import subprocess
from collections import deque
from collections.abc import Generator, Iterable
from dataclasses import replace
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, NoReturn

from umbel.common.processes.hash_seed import with_hash_seed
from umbel.common.processes.popen import start_module
from umbel.core.task_batch import TaskBatch
from umbel.sdk.device import WORKER
from umbel.simulation.clients import ClientError
from umbel.simulation.executors.executor import SAME, WorkerSetup
from umbel.simulation.executors.remote_clients import DivisionRules, RemoteClients

MODULE = "umbel.simulation.executors.worker"
PIECES = 32  # a round has at least this many pieces, so that all processes end at about the same time
WAITING = 4  # times the number of processes: works whose results nobody has taken yet
END_SECONDS = 5.0


class WorkerProcess:
    """A worker process, which does one piece of work at a time.

    Args:
        home: Where it gets a working directory, so that its clients do not read files that another worker is writing.

    Attributes:
        answers: Its answers that have not been taken yet.
    """

    def __init__(self, setup: WorkerSetup, number: int = 0, home: Path | None = None) -> None:
        ours, theirs = socket.socketpair()
        arguments = [str(theirs.fileno())]
        environment = {**with_hash_seed(os.environ), WORKER: str(number)}
        if home is not None:
            arguments.append(str(home.absolute()))
        with theirs:
            self._process = start_module(MODULE, arguments, environment, pass_fds=[theirs.fileno()])
        self._connection = Connection(ours.detach())
        self._version = -1  # the model version that the process has
        self.busy = False
        self.answers: deque[Any] = deque()
        self._send("begin", setup)

    def give(self, method: str, work: TaskBatch) -> None:
        if method != "count" and work.model.ndim == 1:
            if work.version == self._version:
                work = replace(work, model=SAME)
            self._version = work.version
        self._send(method, work)

    def _send(self, method: str, what: WorkerSetup | TaskBatch) -> None:
        self.busy = True
        try:
            self._connection.send((method, what))
        except BrokenPipeError:
            self._ended()

    def is_free(self) -> bool:
        """Whether the process has done its work. Its answer is taken then."""
        if self.busy and self._connection.poll():
            self.collect()
        return not self.busy

    def collect(self) -> None:
        """Wait for the answer to the current work."""
        self.busy = False
        try:
            self.answers.append(self._connection.recv())
        except EOFError, ConnectionResetError:
            self._ended()

    def relay(self, request: bytes) -> bytes:
        """Let the process do a piece of work that is already pickled. Returns the answer, which is pickled too."""
        self.busy = True
        try:
            self._connection.send_bytes(request)
            answer = self._connection.recv_bytes()
        except BrokenPipeError, EOFError, ConnectionResetError:
            self._ended()
        self.busy = False
        return answer

    def _ended(self) -> NoReturn:
        status = self._process.wait(END_SECONDS)
        how = f"signal {-status}" if status < 0 else f"exit code {status}"
        hint = "; the machine may be out of memory, so use fewer workers" if -status == signal.SIGKILL else ""
        raise ClientError(f"a worker process exited while running the client's code ({how}){hint}") from None

    def close(self) -> None:
        self._connection.close()
        if self.busy:
            self._process.kill()
        try:
            self._process.wait(END_SECONDS)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


class Workers(RemoteClients):
    """The virtual clients of a job, trained in ``count`` worker processes on this machine."""

    def __init__(self, setup: WorkerSetup, count: int, division: DivisionRules, folder: Path) -> None:
        super().__init__(setup, division, max(PIECES, WAITING * count))
        names = setup.plan.names if division.by_silo else ()
        self._owners = {silo: number % count for number, silo in enumerate(names)}
        self._workers = [WorkerProcess(setup, number, folder / "workers" / str(number + 1)) for number in range(count)]
        try:
            for worker in self._workers:
                worker.collect()
                checked(worker.answers.popleft())
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        for worker in self._workers:
            worker.close()

    def each(self, method: str, works: Iterable[TaskBatch]) -> Generator[tuple[TaskBatch, Any]]:
        self._forget()  # a round that was abandoned may have left work
        given: deque[tuple[TaskBatch, WorkerProcess]] = deque()
        most = WAITING * len(self._workers)
        coming = iter(works)
        work = next(coming, None)
        try:
            while work or given:
                while work and len(given) < most and (worker := self._free_worker(work)):
                    worker.give(method, work)
                    given.append((work, worker))
                    work = next(coming, None)
                worker = given[0][1]
                if worker.answers:
                    yield given.popleft()[0], checked(worker.answers.popleft())
                else:
                    worker.collect()  # then it gets more work before the answer is looked at
        except GeneratorExit:  # the round was closed early
            self._forget()
            raise

    def _free_worker(self, work: TaskBatch) -> WorkerProcess | None:
        """Returns a process that can begin with this work now; None if all are busy."""
        workers = [self._workers[self._owners.get(work.silos[0], 0)]] if self._owners else self._workers
        return next((worker for worker in workers if worker.is_free()), None)

    def _forget(self) -> None:
        """Wait for work whose result nobody wants any more."""
        for worker in self._workers:
            if worker.busy:
                worker.collect()
            worker.answers.clear()


def checked(answer: Any) -> Any:
    """Returns an answer of a process. Raises it if it is a ClientError."""
    if isinstance(answer, ClientError):
        raise answer
    return answer
