"""Brings a new `Trainer` of Lightning to where the earlier rounds have left the training.

Schedules are replayed without data: the callbacks that unfreeze layers or change the accumulation, and the
learning-rate schedulers, act for each earlier epoch in Lightning's own order. So the position follows from the round's
number alone, also in a silo that has missed rounds. This file does not import Lightning, which has two import names.
"""

from __future__ import annotations

import math
import warnings
from collections.abc import Iterator
from typing import Any, NamedTuple

import torch
from torch.optim.lr_scheduler import LRScheduler


class Position(NamedTuple):
    """A place in the whole training: the finished ``epochs``, all optimizer ``steps``, and the ``rest`` of these that
    belong to an unfinished epoch."""

    epochs: int = 0
    steps: int = 0
    rest: int = 0


class Epochs:
    """The epochs of one trainer that is about to train. ``package``: Lightning, as the script has imported it."""

    def __init__(self, trainer: Any, package: Any) -> None:
        self._trainer, self._batches = trainer, trainer.num_training_batches
        kinds = package.callbacks
        self._accumulation = [it for it in trainer.callbacks if isinstance(it, kinds.GradientAccumulationScheduler)]
        self.finetuning = [it for it in trainer.callbacks if isinstance(it, kinds.BaseFinetuning)]

    def _accumulated(self, epoch: int) -> int:
        if self._accumulation:
            return int(self._accumulation[-1].get_accumulate_grad_batches(epoch))
        return int(self._trainer.accumulate_grad_batches)

    def steps_of(self, epoch: int) -> float:
        """Returns the optimizer steps of an epoch; infinity if the loader has no length."""
        return math.ceil(self._batches / self._accumulated(epoch)) if math.isfinite(self._batches) else math.inf

    def planned(self, start: int, epochs: float, steps: float) -> float:
        """Returns the steps of a training that begins with the epoch ``start`` and has these two limits."""
        total, epoch = 0.0, start
        if math.isinf(epochs):
            return steps
        while epoch < start + epochs and total < steps:
            total, epoch = total + self.steps_of(epoch), epoch + 1
        return min(total, steps)

    def after(self, rounds: int, epochs: float, steps: float) -> Position:
        """Returns where so many rounds with these limits end."""
        if not 0 < self.planned(0, epochs, steps) < math.inf:
            return Position(rounds * int(epochs) if math.isfinite(epochs) else 0)
        epoch = total = rest = 0
        for _ in range(rounds):
            planned = int(self.planned(epoch, epochs, steps))
            total, rest = total + planned, rest + planned
            while 0 < self.steps_of(epoch) <= rest:
                epoch, rest = epoch + 1, rest - int(self.steps_of(epoch))
        return Position(epoch, total, rest)

    def replay(self, past: Position, module: Any) -> None:
        """Leaves the trainer's epoch at ``past``. The weights stay as they were received, even if a callback
        initializes a layer when it unfreezes it."""
        tensors = [*module.parameters(), *module.buffers()] if self.finetuning and past.epochs else []
        received = [tensor.detach().to("cpu", copy=True) for tensor in tensors]
        configs = [it for it in self._trainer.lr_scheduler_configs if is_replayed(it, module)]
        ahead = {id(it): max(0, getattr(it.scheduler, "last_epoch", 0)) for it in configs}  # as a kept scheduler is
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", UserWarning)  # that the optimizer has not made a step yet
            for epoch in range(past.epochs + 1):
                self._set_epoch(epoch)
                for callback in self.finetuning if epoch < past.epochs else ():
                    callback.on_train_epoch_start(self._trainer, module)
                for config in self._due(configs, epoch, None if epoch < past.epochs else past.rest):
                    ahead[id(config)] -= 1
                    if ahead[id(config)] < 0:
                        config.scheduler.step()
        with torch.no_grad():
            for tensor, values in zip(tensors, received, strict=True):
                tensor.copy_(values)

    def _set_epoch(self, epoch: int) -> None:
        counts = self._trainer.fit_loop.epoch_progress.current
        counts.ready = counts.started = counts.processed = counts.completed = epoch

    def _due(self, configs: list[Any], epoch: int, steps: int | None) -> Iterator[Any]:
        """Yields a scheduler's configuration each time that it is stepped in an epoch, or in its first ``steps``."""
        by_step, accumulated = [it for it in configs if it.interval == "step"], self._accumulated(epoch)
        count = self.steps_of(epoch) if steps is None else steps
        for step in range(int(count) if by_step and math.isfinite(count) else 0):
            batch = min((step + 1) * accumulated, self._batches)  # a frequency counts the batches of an epoch
            yield from (it for it in by_step if batch % it.frequency == 0)
        if steps is None:
            yield from (it for it in configs if it.interval == "epoch" and (epoch + 1) % it.frequency == 0)


def is_replayed(config: Any, module: Any) -> bool:
    """Whether Lightning steps a scheduler of torch by time alone."""
    return module.automatic_optimization and isinstance(config.scheduler, LRScheduler) and not config.reduce_on_plateau
