"""The interface of an experiment tracker, and what it is told of a job and of its rounds."""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from umbel.job import FederatedJob

# Not `silos`, whose names and settings are never published, and nothing that has a URI.
SETTINGS = {"app", "seed", "strategy", "rounds", "evaluation", "privacy", "limits", "compression"}
COUNTS = ("invited", "full", "partial", "declined", "timedOut", "lost", "examples", "bytesUp", "bytesDown")
MODEL = "model.safetensors"


class TrackedRun(NamedTuple):
    """A job as trackers record it. Its ``uid`` stays the same when the server restarts."""

    job: str
    uid: str
    settings: Mapping[str, str]

    @property
    def name(self) -> str:
        return f"{self.job}-{self.uid[:8]}"


class TrackedRound(NamedTuple):
    """The values of one committed round, with its Unix ``time``."""

    round: int
    time: float
    values: Mapping[str, float]


class Tracker(Protocol):
    """A service or a file that records a job's metrics.

    After an exception or a restart, a new object gets all rounds again. It must not record any of them twice.
    """

    def log(self, points: Sequence[TrackedRound]) -> None: ...

    def log_final(self, points: Sequence[TrackedRound]) -> None:
        """Adds the values that a job publishes only at its end to rounds that have been logged."""

    def finish(self, outcome: str, model: Path | None) -> None:
        """Records the end of the job. ``outcome`` is Complete, Failed or Stopped."""


def run_of(job: FederatedJob, uid: str, more: Mapping[str, Any]) -> TrackedRun:
    spec = job.spec.model_dump(mode="json", by_alias=True, exclude_none=True, include=SETTINGS)
    return TrackedRun(job.metadata.name, uid, dict(_flat({**spec, **more})))


def _flat(settings: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, str]]:
    for key, value in settings.items():
        if isinstance(value, Mapping):
            yield from _flat(value, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key}", value if isinstance(value, str) else json.dumps(value)


def point_of(record: Mapping[str, Any]) -> TrackedRound:
    """Returns the values in a line of the history. A value that was withheld is not among them."""
    seconds = sum(record["seconds"].values())
    values = {f"{phase}/{name}": value for phase in ("train", "evaluate") for name, value in record[phase].items()}
    values |= {f"round/{name}": record[name] for name in COUNTS if record.get(name) is not None}
    return TrackedRound(record["round"], record["started"] + seconds, {**values, "round/seconds": seconds})


def list_final_points(results: Iterable[Mapping[str, Any]], now: float) -> list[TrackedRound]:
    """Returns the values that a job publishes only at its end. Their rounds have shown the loss already."""
    points = []
    for result in results:
        if values := {
            f"evaluate/{name}": value for name, value in result.get("evaluate", {}).items() if name != "loss"
        }:
            points.append(TrackedRound(result["round"], now, values))
    return points
