"""One MLflow run for a job. A server that restarts finds it again by a tag."""

import os
import re
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from umbel.common.contracts import job_states
from umbel.server.tracking.tracker import MODEL, TrackedRound, TrackedRun

UID = "umbel.uid"
LAST_ROUND = "umbel.round"
STATUS = {job_states.COMPLETE: "FINISHED", job_states.FAILED: "FAILED", job_states.STOPPED: "KILLED"}
LONGEST_KEY = 250
LONGEST_VALUE = 6000

# MLflow takes these only from the environment. Its own retries last minutes, and the follower tries again anyway.
DEFAULTS = {
    "MLFLOW_DISABLE_TELEMETRY": "true",
    "MLFLOW_HTTP_REQUEST_MAX_RETRIES": "1",
    "MLFLOW_SUPPRESS_PRINTING_URL_TO_STDOUT": "true",
}


def library() -> Any:
    for name, value in DEFAULTS.items():
        os.environ.setdefault(name, value)
    import mlflow

    return mlflow


class MlflowTracker:
    """A tracker that records a job as a run in MLflow."""

    def __init__(self, url: str, experiment: str, run: TrackedRun) -> None:
        self._entities = library().entities
        client = library().MlflowClient(url)
        self._client = client
        known = client.get_experiment_by_name(experiment)
        experiment_id = known.experiment_id if known else client.create_experiment(experiment)
        earlier = client.search_runs([experiment_id], f"tags.`{UID}` = '{run.uid}'")
        mlflow_run = earlier[0] if earlier else client.create_run(experiment_id, tags={UID: run.uid}, run_name=run.name)
        self._id = mlflow_run.info.run_id
        self._logged = int(mlflow_run.data.tags.get(LAST_ROUND, -1))
        client.update_run(self._id, status="RUNNING")
        settings = {_key(key): value[:LONGEST_VALUE] for key, value in run.settings.items()}
        new = settings.keys() - mlflow_run.data.params.keys()  # MLflow refuses to change a parameter
        client.log_batch(self._id, params=[self._entities.Param(key, settings[key]) for key in new])

    def log(self, points: Sequence[TrackedRound]) -> None:
        metrics = [
            self._entities.Metric(_key(name), value, int(point.time * 1000), point.round)
            for point in points
            if point.round > self._logged
            for name, value in point.values.items()
        ]
        if metrics:
            self._client.log_batch(self._id, metrics)
            self._client.set_tag(self._id, LAST_ROUND, points[-1].round)

    def log_final(self, points: Sequence[TrackedRound]) -> None:
        metrics = [
            self._entities.Metric(_key(name), value, int(point.time * 1000), point.round)
            for point in points
            for name, value in point.values.items()
            if all(logged.step != point.round for logged in self._client.get_metric_history(self._id, _key(name)))
        ]
        if metrics:
            self._client.log_batch(self._id, metrics)

    def finish(self, outcome: str, model: Path | None) -> None:
        if model is not None:
            with tempfile.TemporaryDirectory() as folder:  # an artifact has the name of its file
                Path(folder, MODEL).symlink_to(model.resolve())
                self._client.log_artifact(self._id, str(Path(folder, MODEL)))
        self._client.set_terminated(self._id, STATUS[outcome])


def _key(name: str) -> str:
    return re.sub(r"[^\w./ -]", "_", name)[:LONGEST_KEY]
