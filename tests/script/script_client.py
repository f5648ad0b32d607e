"""A script's client without a server, to which a test gives its tasks."""

from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from contexts import make_context

from umbel.client.loader import load_code
from umbel.client.roles import SiloSetup
from umbel.core.task_batch import JoinedJob
from umbel.sdk.context import Context, Dataset, call_of
from umbel.sdk.step_counter import StepCounter
from umbel.tensors.layout import Layout

from .study import Study

JOB = JoinedJob("", 0, {}, Layout(()), ranges={"loss": (0.0, np.inf)})


class Steps(NamedTuple):
    done: int
    planned: int


def make_client(reference: str, folder: Path, state: Path, **setup: Any) -> Any:
    """Returns the client of a real silo for the script in ``folder``."""
    return load_code(reference, [str(folder)]).join_silo(SiloSetup("a", state, **setup)).client


class Alone:
    """The only silo of a job, so that a committed update is the next model."""

    def __init__(self, study: Study, folder: Path, args: str = "", script: str = "linear.py") -> None:
        self.client = make_client(f"{script} --data {{data}} {args}", study.folder, folder)
        self._fields: dict[str, Any] = {"dataset": Dataset("", study.data["silo-1"]), "state_dir": folder, "job": JOB}
        self.model = np.zeros(3)
        self.state = {}
        self.round = 0
        self.published = {}

    def _context(self, round: int, **more: Any) -> Context:
        named = {"state": dict(self.state), "published": self.published, **self._fields, **more}
        return make_context(round=round, strategy="FedAvg", **named)

    def train(self, *, commit: bool = True, **limit: Any) -> Steps:
        context = self._context(self.round + 1, counter=StepCounter(**limit))
        update = self.client.fit({"w": self.model.copy()}, context)
        self.client.complete_checkpoint()
        if commit:
            self.model = update.parameters["w"]
            self.state = context.state
            self.round += 1
        return Steps(call_of(context).counter.done, call_of(context).counter.planned)

    def evaluate(self) -> None:
        self.published = self.client.evaluate({"w": self.model.copy()}, self._context(self.round)).metrics
