"""A job, rounds, a view and a publication to try things on."""

import io
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from manifests import job_manifest, silo_entries

from umbel import job as manifest
from umbel.core.columns import Columns
from umbel.core.global_model import Arrival, GlobalModel
from umbel.core.round_record import RoundRecord
from umbel.job import FederatedJob
from umbel.rounds.actions import RoundOutcomes
from umbel.rounds.view import View
from umbel.secure_aggregation.server_side import PlainRounds
from umbel.server.storage.history import History
from umbel.server.telemetry.logs import Log
from umbel.server.telemetry.metrics import ServerMetrics
from umbel.server.telemetry.publication import Publication
from umbel.server.telemetry.traffic import Traffic
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

SILOS = ("hospital-a", "hospital-b", "hospital-c")


def job(**model: Any) -> FederatedJob:
    sections = {
        "app": {"client": "app:app"},
        "model": model,
        "metrics": [{"name": "accuracy", "min": 0, "max": 1}],
        "silos": silo_entries(SILOS, "ct"),
    }
    return manifest.resolve(manifest.parse(job_manifest("trial", sections, namespace="oncology")))


def record(round: int = 1, **changes: Any) -> RoundRecord:
    """A committed round whose counts all differ."""
    made = RoundRecord(round, 2, 1000.0 + round)
    made.seconds = {"gather": 1.0, "train": 2.0, "close": 0.5, "checkpoint": 0.25, "evaluate": 3.0, "release": 0.125}
    made.outcome = "Committed"
    made.counts = RoundOutcomes(31, 11, 7, 5, {"OUT_OF_RANGE": 3, "WRONG_DIGEST": 2}, 1, 2)
    made.train = {"loss": 0.75}
    made.evaluate = {"loss": 0.5, "accuracy": 0.875}
    made.examples, made.update_norm = 1432, 0.625
    made.withheld = {"below_min_cohort": 4}
    for name, value in changes.items():
        setattr(made, name, value)
    return made


def traffic() -> Traffic:
    """What a round may move over the wire."""
    moved = Traffic(up=9000, down=18000)
    moved.requests["GetModel", "OK"] = 31
    moved.requests["PutUpdate", "PERMISSION_DENIED"] = 1
    moved.joins["accepted"] = 13
    moved.residences.extend([0.2, 0.3])
    return moved


def view(phase: str = "Training", **changes: Any) -> View:
    values: dict[str, Any] = {
        "phase": phase,
        "round": 4,
        "attempt": 1,
        "total": 50,
        "invited": 3,
        "connected": 2,
        "members": 3,
        "seconds_left": 12.34 if phase == "Training" else None,
        "reason": "RoundOpen",
        "message": "",
        "timeout": 600.0,
        "evaluation_timeout": 120.0,
    }
    return View(**{**values, **changes})


class Stage:
    """A publication with the objects that it needs."""

    def __init__(self, directory: Path, saved: dict[str, Any] | None = None, **model: Any) -> None:
        self.log = io.StringIO()
        self.history = directory / "history.jsonl"
        self.metrics = ServerMetrics("oncology", "trial", ["accuracy"])
        self.traffic = Traffic()
        state = saved or {}
        self.publication = Publication(
            job(**model),
            "uid-1",
            3,
            history=History(self.history, state.get("rounds", [])),
            metrics=self.metrics,
            traffic=self.traffic,
            log=Log(self.log),
            saved=state,
        )


class AcceptingDriver:
    """Stands in for the driver, with the real checks but without rounds: it accepts each update and keeps a copy."""

    def __init__(self, layout: Layout) -> None:
        self.engine = SimpleNamespace(check_upload=lambda *_: None, is_member=lambda _: True)
        self.coordinator = SimpleNamespace(
            model=GlobalModel(job(), layout, layout.empty()), weights_feature=None, columns=Columns(job(), {})
        )
        self.strategy = self.coordinator.model.strategy
        self.exchange = PlainRounds(self.coordinator.model)
        self.updates: list[bytes] = []

    def feed(self, event: object) -> None:
        pass

    async def ready_for(self, event: object) -> None:
        pass

    async def take_update(self, arrival: Arrival, receipt: int, counted: Callable[[], None]) -> pb.Ack:
        counted()
        self.updates.append(arrival.reply.tobytes())
        return pb.Ack(code=pb.ACCEPTED)
