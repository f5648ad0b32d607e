"""What the workers of a Dask cluster do for `OnDask`.

The user's code runs in a process of its own beside each worker. In the worker's process, Dask itself draws random
numbers, so that the user's code would get others in every simulation, and both would wait for each other. Work and
answers are passed on as they are, without reading them.
"""

import tempfile
import threading
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

from umbel.simulation.executors.executor import WorkerSetup
from umbel.simulation.executors.workers import WorkerProcess, checked

_starter = ThreadPoolExecutor(1)  # a process ends with the thread that started it, and those of Dask come and go


@dataclass(frozen=True)
class SharedSetup:
    """The setup that all Dask tasks of a simulation share. ``files`` holds the modules beside the client's, by path."""

    simulation: str
    setup: WorkerSetup
    files: Mapping[str, bytes]


class DaskChildProcess:
    """The process beside this worker. It ends with the worker, or when another simulation begins."""

    def __init__(self, common: SharedSetup) -> None:
        self.simulation = common.simulation
        self._folder: tempfile.TemporaryDirectory[str] | None = None
        self._version = -1  # the model version that the process has
        setup = replace(common.setup, log="", source=self._source(common.setup.source, common.files))
        self._process = _starter.submit(WorkerProcess, setup).result()
        try:
            self._process.collect()
            checked(self._process.answers.popleft())
        except BaseException:
            self.close()
            raise

    def _source(self, folder: str, files: Mapping[str, bytes]) -> str:
        """Returns the folder if this machine has it, or else a new one with the modules."""
        if all((Path(folder) / name).exists() for name in files):
            return folder
        self._folder = tempfile.TemporaryDirectory(prefix="umbel-modules-")
        made = Path(self._folder.name)
        for name, content in files.items():
            (made / name).parent.mkdir(parents=True, exist_ok=True)
            (made / name).write_bytes(content)
        return str(made)

    def perform(self, request: bytes, model: tuple[int, bytes] | None) -> bytes:
        if model is not None and model[0] != self._version:
            self._version, content = model
            self._process.relay(content)
        return self._process.relay(request)

    def close(self) -> None:
        self._process.close()
        if self._folder is not None:
            self._folder.cleanup()


_beside: list[DaskChildProcess] = []  # at most one
_one_at_a_time = threading.Lock()


def perform(request: bytes, model: tuple[int, bytes] | None, common: SharedSetup) -> bytes:
    """Runs a pickled ``Executor.execute`` request in the worker's child process, and returns the pickled answer.

    Args:
        model: The model's version and the request that transfers it, or None if ``request`` is self-contained.

    Raises:
        ClientError: The request failed.
    """
    with _one_at_a_time:
        if _beside and _beside[0].simulation != common.simulation:
            _beside.pop().close()
        if not _beside:
            _beside.append(DaskChildProcess(common))
        try:
            return _beside[0].perform(request, model)
        except BaseException:
            _beside.pop().close()
            raise
