"""A played silo for a script with its own loop."""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from umbel.script.loop_run import LoopRun
from umbel.script.messages import ScriptTask, Trained

from .played_silo import Killed, PlayedSilo

Training = tuple[list[Any], Callable[[int], object]]  # `keep`, and the function that trains an epoch
MakeTraining = Callable[[Any], Training]


class LoopSilo(PlayedSilo):
    """Also hands a loop its checkpoint, and records the closing updates."""

    closings: tuple[Trained, ...] = ()

    def answer(self, answer: Any, tensors: Any = (), save: Any = None) -> None:
        is_first = self.task.kind == "initial"
        if isinstance(answer, Trained) and answer.closing:
            self.closings += (answer,)
        super().answer(answer, tensors, save)
        if is_first:
            self.task = replace(self.task, saved=self.resumed)

    @contextlib.contextmanager
    def start(self, folder: Path) -> Iterator[LoopRun]:
        """Yields the run of a new process, which notes what the script makes."""
        self.task, self.checkpoints = ScriptTask("initial"), folder / "checkpoints"
        run = LoopRun(self)  # type: ignore[arg-type]
        with run.made.watching(), run.until_end:
            yield run

    def play_until_end[T](self, folder: Path, script: Callable[[LoopRun], T]) -> T:
        """Starts the script again after each kill."""
        while True:
            with contextlib.suppress(Killed), self.start(folder) as run:
                return script(run)

    def train(self, folder: Path, make: MakeTraining) -> float:
        """Runs a script of four epochs until its end or its first restart, and returns its weight."""
        import torch

        with self.start(folder) as run:
            model = torch.nn.Linear(1, 1, bias=False)
            torch.nn.init.zeros_(model.weight)
            keep, train_epoch = make(model)
            epochs: Any = run.rounds(range(4), model, 10, keep, 1)
            with contextlib.closing(epochs):
                for epoch in epochs:
                    model.weight.grad = -torch.ones(1, 1)
                    train_epoch(epoch)
        return model.weight.item()
