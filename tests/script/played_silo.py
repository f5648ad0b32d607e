"""A silo with a trainer's script, whose rounds and restarts a test plays."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import fields, replace
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np

from umbel import script
from umbel.script.loop_run import LoopRun
from umbel.script.messages import (
    MODEL,
    Checkpoint,
    JobConstants,
    LoopReached,
    ScriptTask,
    TopReached,
    Trained,
    Validated,
)
from umbel.script.trainers import TrainerRun
from umbel.script.weights import digest_of
from umbel.sdk.reported_metrics import Remark

from .script_client import Steps
from .study import Study

FRAMEWORKS = ["lightning", "transformers", "keras"]


def make_task(**values: Any) -> ScriptTask:
    """Returns a task with these fields of its own or of its `JobConstants`."""
    constants = {field.name: values.pop(field.name) for field in fields(JobConstants) if field.name in values}
    return ScriptTask(job=JobConstants(**{"metrics": ["loss"], **constants}), **values)


class Killed(BaseException):
    pass


class PlayedSilo:
    """A `ClientLink` to a job with only this silo. Each round is committed and evaluated.

    Args:
        published: The pooled loss of each round. Without it, that is the silo's own.
        shares: By round, the part of its steps for which the silo has time.
        kills: The rounds after whose commit the script is started again.
        kills_within: The rounds at whose end the script is started again, before its update has left.
        task: Fields for each task.
    """

    ranks = 1
    rank = 0
    reads_sample = False
    privacy = None
    shared: Mapping[str, Any] = {}

    def __init__(
        self,
        total: int = 99,
        published: Callable[[int], float] | None = None,
        shares: dict[int, float] | None = None,
        kills: Iterable[int] = (),
        kills_within: Iterable[int] = (),
        **task: Any,
    ) -> None:
        self._kills_within = set(kills_within)
        self._total = total
        self._published = published
        self._shares = shares or {}
        self._kills = set(kills)
        self._next = make_task(**{"kind": "train", "round": 1, "plain_mean": True, "wants_top": True, **task})
        self.model: dict[str, Any] = {}
        self.frozen: Mapping[str, str] = {}  # the digests of the weights that `model` lacks
        self.steps: list[Steps] = []  # of each update
        self.validations: list[Validated] = []
        self.losses: list[float] = []
        self.remarks: set[str] = set()
        self.counts: set[int] = set()
        self.planned_rounds: int | None = 0
        self.was_cut_short = False
        self.resumed: Checkpoint | None = None
        self.trained_steps = 0  # with those that were thrown away

    def play(self, study: Study, framework: str, features: str) -> dict[str, np.ndarray]:
        def counted_step(run: TrainerRun) -> bool:
            self.trained_steps += 1
            self.was_cut_short |= run.was_cut_short
            return plain_step(run)

        plain_step = TrainerRun.step
        self.checkpoints = study.folder.with_name("checkpoints")
        while True:
            self.task = ScriptTask("initial")
            try:
                with (
                    mock.patch.object(script, "_run", LoopRun(self)),  # type: ignore[arg-type]
                    mock.patch.object(TrainerRun, "step", counted_step),
                ):
                    return alone(study, framework, features)
            except Killed:
                continue

    def answer(self, answer: Any, tensors: Iterable[tuple[str, Any]] = (), save: Any = None) -> None:
        task, sent = self._next, {name: np.array(array) for name, array in tensors}
        if isinstance(answer, Trained) and task.round in self._kills_within:
            self._kills_within.remove(task.round)
            raise Killed
        assert not isinstance(answer, LoopReached) or self.task.kind == "initial"
        if isinstance(answer, LoopReached):
            self.frozen = answer.frozen
            self.planned_rounds = answer.rounds
        self.model = {name: array for name, array in sent.items() if name not in self.frozen} or self.model
        if isinstance(answer, LoopReached | Validated):
            self.counts.add(answer.examples)
        if isinstance(answer, Trained):
            self.steps.append(Steps(answer.done, answer.planned))
            save()
            self.resumed = answer.checkpoint
            task = replace(task, kind="evaluate")
        elif self.task.kind == "evaluate":
            if isinstance(answer, Validated):
                self.validations.append(answer)
            if isinstance(answer, Validated) and "loss" in answer.metrics:
                self.losses.append(answer.metrics["loss"])
                loss = self._published(task.round) if self._published else self.losses[-1]
                task = replace(task, published={"loss": loss})
            task = replace(task, kind="train" if task.round < self._total else "finish", round=task.round + 1)
        self._next = replace(task, digest=digest_of(self.model.items()), share=self._shares.get(task.round, 1.0))
        self.task = self._next if self.model else self.task
        if isinstance(answer, Trained) and task.round in self._kills:
            raise Killed

    def fetch(self, which: str) -> Iterator[tuple[str, Any]]:
        return iter(self.model.items() if which == MODEL else ())

    def gather(self, value: Any) -> list[Any]:
        return [value]

    def send(self, message: Any) -> None:
        self.last_message = message
        if isinstance(message, TopReached):
            self.resumed = Checkpoint(message.folder, at_top=True)
        elif isinstance(message, Remark):
            self.remarks.add(message.code.name if message.code else message.about)

    def remark(self, about: str, text: str) -> None:
        self.remarks.add(about)

    def is_stopped(self) -> bool:
        return False


def alone(study: Study, framework: str, features: str) -> dict[str, np.ndarray]:
    return study.alone(f"with_{framework}.py", "{data}", *features.split())


def assert_equal(model: dict[str, Any], expected: dict[str, Any], atol: float = 0.0) -> None:
    assert model.keys() - {"rates"} == expected.keys() - {"rates"}
    for name in model.keys() - {"rates"}:
        np.testing.assert_allclose(model[name], expected[name], rtol=0, atol=atol, err_msg=name)


class ClosingSilo(PlayedSilo):
    """A played silo that records the closing updates."""

    def __init__(self, folder: Path, model: dict[str, Any], **task: Any) -> None:
        super().__init__(**task)
        self.task, self.checkpoints, self.model = ScriptTask("initial"), folder, model
        self.closings: list[Trained] = []

    def answer(self, answer: Any, tensors: Any = (), save: Any = None) -> None:
        if isinstance(answer, Trained) and answer.closing:
            self.closings.append(answer)
        super().answer(answer, tensors, save)
