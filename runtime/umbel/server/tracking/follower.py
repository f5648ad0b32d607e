"""Follows a job's history.jsonl, and passes its committed rounds on to the trackers.

The file has only what was released, and is also the queue: a tracker that was unreachable catches up from it. Each
tracker has its own thread, so no round waits for it.
"""

import json
import threading
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from umbel.common.contracts import job_states
from umbel.common.contracts.final_results import read_results
from umbel.core.round_record import INITIAL_FILE
from umbel.job import FederatedJob
from umbel.manifest.errors import Fault, JobError
from umbel.server.tracking import mlflow, tensorboard
from umbel.server.tracking.tracker import Tracker, list_final_points, point_of, run_of
from umbel.tensors.placeholder import is_placeholder_file

POLL_SECONDS = 2.0
RETRY_SECONDS = 15.0
FINISH_SECONDS = 60.0  # the longest wait at the end of a job
STOP_SECONDS = 3.0  # and after a signal
BYTES_PER_SECOND = 5e6  # the upload of the model extends that wait
BATCH_BYTES = 256 * 1024

Tell = Callable[[str], object]


class Trackers:
    """The experiment trackers of one job. Without ``spec.tracking`` there are none.

    The constructor raises JobError if a tracker's package is missing.

    Args:
        tell: A function that gets one line for each outage. It is called from another thread.
        more: Settings to record besides those of the job.
    """

    def __init__(
        self, job: FederatedJob, uid: str, history: Path, tell: Tell, more: Mapping[str, Any] | None = None
    ) -> None:
        self._followers = [_Follower(name, make, history, tell) for name, make in _chosen(job, uid, more or {}).items()]

    @property
    def active(self) -> bool:
        return bool(self._followers)

    def start(self) -> None:
        for follower in self._followers:
            follower.start()

    def finish(self, outcome: str, model: Path | None = None) -> None:
        """Sends the rest, with the model if the job is Complete, and waits for a limited time. Only the first call
        sends anything; a later one ends its wait."""
        if not self.active:
            return
        if model and (outcome != job_states.COMPLETE or not model.exists() or is_placeholder_file(model)):
            model = None
        seconds = STOP_SECONDS if outcome == job_states.STOPPED else FINISH_SECONDS
        deadline = time.monotonic() + seconds + (model.stat().st_size / BYTES_PER_SECOND if model else 0)
        for follower in self._followers:
            follower.end(outcome, model)
        for follower in self._followers:
            follower.wait(deadline - time.monotonic())
        self._followers = []


def _chosen(job: FederatedJob, uid: str, more: Mapping[str, Any]) -> dict[str, Callable[[], Tracker]]:
    chosen: dict[str, Callable[[], Tracker]] = {}
    tracking = job.spec.tracking
    if tracking is None:
        return chosen
    run = run_of(job, uid, more)
    if tracking.mlflow:
        _require("mlflow", mlflow.library, "mlflow-skinny")
        chosen["mlflow"] = partial(mlflow.MlflowTracker, tracking.mlflow, tracking.experiment or run.job, run)
    directory = tracking.tensorboard
    if directory:
        _require("tensorboard", tensorboard.library, "tensorboard")
        if "://" not in directory:  # a simulated client may change the working directory
            directory = str(Path(directory).expanduser().absolute())
        chosen["tensorboard"] = partial(tensorboard.TensorBoardTracker, directory, run)
    return chosen


def _require(field: str, library: Callable[[], object], package: str) -> None:
    try:
        library()
    except ImportError as error:
        remedy = f"run pip install {package}, on a cluster in the job's image"
        raise JobError([Fault(f"spec.tracking.{field}", f"{error.name} cannot be imported", remedy)]) from None


class _Follower(threading.Thread):
    """A thread that passes the new rounds in the history on to one tracker."""

    def __init__(self, field: str, make: Callable[[], Tracker], history: Path, tell: Tell) -> None:
        super().__init__(name=f"spec.tracking.{field}", daemon=True)
        self._make = make
        self._history = history
        self._tell = tell
        self._tracker: Tracker | None = None
        self._offset = 0
        self._result: tuple[str, Path | None] | None = None
        self._ending = threading.Event()
        self._done = threading.Event()

    def end(self, outcome: str, model: Path | None) -> None:
        self._result = self._result or (outcome, model)
        self._ending.set()

    def wait(self, seconds: float) -> None:
        if not self._done.wait(seconds):
            self._done.set()
            self._tell(f"{self.name}: timed out, so its record of this job may be incomplete")

    def run(self) -> None:
        fault = ""
        while not self._ending.is_set():
            before = fault
            fault = self._try(None)
            if fault and not before:
                self._tell(
                    f"{self.name}: {fault}; the job keeps running, and its rounds will be sent after the problem is "
                    "resolved"
                )
            self._ending.wait(RETRY_SECONDS if fault else POLL_SECONDS)
        fault = self._try(self._result)
        if fault and not self._done.is_set():
            self._tell(f"{self.name}: {fault}, so its record of this job is incomplete")
        self._done.set()

    def _try(self, result: tuple[str, Path | None] | None) -> str:
        """Returns the fault, if any. It has only the exception's class and code, since the text may hold a secret."""
        try:
            if self._tracker is None:
                self._tracker = self._make()
                self._offset = 0
            self._catch_up(self._tracker)
            if result is not None:
                if points := list_final_points(read_results(self._history.parent), time.time()):
                    self._tracker.log_final(points)
                self._tracker.finish(*result)
        except Exception as error:  # each library and storage driver has its own
            self._tracker = None
            kind = f"{type(error).__name__} {getattr(error, 'error_code', '')}".strip()
            return f"cannot be reached or written ({kind})"
        return ""

    def _catch_up(self, tracker: Tracker) -> None:
        while lines := self._unread():
            records = map(json.loads, lines if self._offset else [*self._read_initial(), *lines])
            tracker.log([point_of(record) for record in records if record["outcome"] == "Committed"])
            self._offset += sum(map(len, lines))

    def _read_initial(self) -> list[bytes]:
        """Returns the line of spec.evaluation.initial, if there is one. It is written before the history's first."""
        file = self._history.with_name(INITIAL_FILE)
        lines = file.read_bytes().splitlines(keepends=True) if file.exists() else []
        return [line for line in lines[-1:] if line.endswith(b"\n")]

    def _unread(self) -> list[bytes]:
        """The last line may be half written."""
        with self._history.open("rb") as file:
            file.seek(self._offset)
            return [line for line in file.readlines(BATCH_BYTES) if line.endswith(b"\n")]
