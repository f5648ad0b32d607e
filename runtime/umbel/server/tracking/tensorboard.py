"""One folder for a job below TensorBoard's log directory, with one event file and the final model."""

import io
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from umbel.server.tracking.tracker import MODEL, TrackedRound, TrackedRun

EVENTS = "events.out.tfevents.0.umbel"


def library() -> Any:
    import tensorboard.compat.proto.event_pb2
    import tensorboard.plugins.hparams.summary_v2
    import tensorboard.summary.writer.record_writer

    return tensorboard


class TensorBoardTracker:
    """A tracker that writes an event file. After a restart it rewrites the file, so that no round is in it twice."""

    def __init__(self, directory: str, run: TrackedRun) -> None:
        import fsspec

        self._system, self._folder = fsspec.url_to_fs(f"{directory.rstrip('/')}/{run.name}")
        self._local = "file" in self._system.protocol
        if self._local:
            self._system.makedirs(self._folder, exist_ok=True)
        self._events = io.BytesIO()
        self._add(file_version="brain.Event:2")
        self._add(summary=library().plugins.hparams.summary_v2.hparams_pb(dict(run.settings), run.name, 0))
        self._write("wb")

    def log(self, points: Sequence[TrackedRound]) -> None:
        for point in points:
            values = [{"tag": name, "simple_value": value} for name, value in point.values.items()]
            self._add(wall_time=point.time, step=point.round, summary={"value": values})
        self._write("ab" if self._local else "wb")  # object stores cannot append

    def log_final(self, points: Sequence[TrackedRound]) -> None:
        self.log(points)

    def finish(self, outcome: str, model: Path | None) -> None:
        if model is not None:
            self._system.put_file(str(model), f"{self._folder}/{MODEL}")

    def _add(self, **fields: Any) -> None:
        event = library().compat.proto.event_pb2.Event(**fields)
        library().summary.writer.record_writer.RecordWriter(self._events).write(event.SerializeToString())

    def _write(self, mode: str) -> None:
        with self._system.open(f"{self._folder}/{EVENTS}", mode) as file:
            file.write(self._events.getvalue())
        if self._local:
            self._events = io.BytesIO()
