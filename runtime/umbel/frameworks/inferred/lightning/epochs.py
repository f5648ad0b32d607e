"""Brings a new `Trainer` of Lightning to where the earlier rounds have left the training.

Schedules are replayed without data: the callbacks that unfreeze layers or change the accumulation, and the
learning-rate schedulers, act for each earlier epoch in Lightning's own order. So the position follows from the round's
number alone, also in a silo that has missed rounds. This file does not import Lightning, which has two import names.
"""

import contextlib
import math
import warnings
from collections.abc import Iterator
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import torch
from torch.optim.lr_scheduler import LRScheduler

from umbel.frameworks.inferred.torch import optimizer_state
from umbel.frameworks.inferred.torch.kept_optimizers import stored_schedulers
from umbel.sdk.api import Unsupported

TWO_PLACES = (
    "one optimizer has a scheduler that is created once and another that `configure_optimizers` creates, so its "
    "schedule cannot continue across rounds; create all its schedulers in `configure_optimizers`"
)

# For a scheduler that `configure_optimizers` returns again: its state and its optimizer's groups when it was new.
_when_new: WeakKeyDictionary[LRScheduler, tuple[Any, optimizer_state.Groups]] = WeakKeyDictionary()


class Position(NamedTuple):
    """A place in the whole training: the finished ``epochs``, all optimizer ``steps``, and the ``rest`` of these that
    belong to an unfinished epoch."""

    epochs: int = 0
    steps: int = 0
    rest: int = 0


class Epochs:
    """The epochs of one trainer that is about to train.

    Args:
        package: The Lightning package that the script has imported.
        by_hooks: Maps an epoch to the number of batches that are accumulated from that epoch on.
        batches: The batches per epoch, if the loader has no length and an earlier round has counted them.
    """

    def __init__(self, trainer: Any, package: Any, by_hooks: dict[int, int], batches: int = 0) -> None:
        self._by_hooks = {0: trainer.accumulate_grad_batches} | by_hooks
        self._trainer = trainer
        self._batches = batches or trainer.num_training_batches
        self.hook_failed = False  # the module's `lr_scheduler_step` could not be replayed
        self._plain_step = package.LightningModule.lr_scheduler_step
        kinds = package.callbacks
        self.accumulation = [
            callback for callback in trainer.callbacks if isinstance(callback, kinds.GradientAccumulationScheduler)
        ]
        self.finetuning = [callback for callback in trainer.callbacks if isinstance(callback, kinds.BaseFinetuning)]

    def _accumulated(self, epoch: int) -> int:
        if self.accumulation:
            return int(self.accumulation[-1].get_accumulate_grad_batches(epoch))
        return int(self._by_hooks[max(first for first in self._by_hooks if first <= epoch)])

    def steps_of(self, epoch: int) -> float:
        """Returns the optimizer steps of an epoch; infinity if the loader has no length."""
        return math.ceil(self._batches / self._accumulated(epoch)) if math.isfinite(self._batches) else math.inf

    def planned(self, start: int, epochs: float, steps: float) -> float:
        """Returns the steps of a training that begins with the epoch ``start`` and has these two limits."""
        total = 0.0
        epoch = start
        if math.isinf(epochs):
            return steps
        while epoch < start + epochs and total < steps:
            total = total + self.steps_of(epoch)
            epoch = epoch + 1
        return min(total, steps)

    def after(self, rounds: int, epochs: float, steps: float) -> Position:
        """Returns where so many rounds with these limits end."""
        if not 0 < self.planned(start=0, epochs=epochs, steps=steps) < math.inf:
            return Position(rounds * int(epochs) if math.isfinite(epochs) else 0)
        epoch = 0
        total = 0
        rest = 0
        for _ in range(rounds):
            planned = int(self.planned(epoch, epochs, steps))
            total = total + planned
            rest = rest + planned
            while 0 < self.steps_of(epoch) <= rest:
                rest -= int(self.steps_of(epoch))
                epoch += 1
        return Position(epoch, total, rest)

    @contextlib.contextmanager
    def rewound_afterwards(self, module: Any) -> Iterator[None]:
        """Takes a round's schedule out of the optimizers again. One that the module keeps would otherwise begin the
        next round's replay with a learning rate that has already decayed. Raises Unsupported."""
        groups = {}
        for scheduler in (
            config.scheduler for config in self._trainer.lr_scheduler_configs if is_replayed(config, module)
        ):
            optimizer = scheduler.optimizer
            stored = stored_schedulers(optimizer)
            if stored:
                if id(scheduler) not in stored:
                    raise Unsupported(TWO_PLACES)
                continue
            if scheduler in _when_new:
                scheduler.load_state_dict(_copy_containers(_when_new[scheduler][0]))
                optimizer_state.set_groups(optimizer, _when_new[scheduler][1])
            groups[optimizer] = optimizer_state.groups_of(optimizer)
            _when_new.setdefault(scheduler, (_copy_containers(scheduler.state_dict()), groups[optimizer]))
        try:
            yield
        finally:
            for optimizer, first in groups.items():
                optimizer_state.set_groups(
                    optimizer, [group | {"lr": group.get("initial_lr", group["lr"])} for group in first]
                )

    def replay(self, past: Position, module: Any) -> None:
        """Leaves the trainer's counters at ``past``. The weights stay as they were received, even if a callback
        initializes a layer when it unfreezes it, or the module's `lr_scheduler_step` updates a moving average."""
        own_step = type(module).lr_scheduler_step is not self._plain_step
        runs_script = (self.finetuning and past.epochs) or (own_step and any(past))
        tensors = [*module.parameters(), *module.buffers()] if runs_script else []
        numbers = {name: value for name, value in vars(module).items() if own_step and type(value) in (int, float)}
        received = [tensor.detach().to("cpu", copy=True) for tensor in tensors]
        configs = [config for config in self._trainer.lr_scheduler_configs if is_replayed(config, module)]
        ahead = {id(config): self._steps_made(config.scheduler, module) for config in configs}
        self.set_step(0)
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", UserWarning)  # that the optimizer has not made a step yet
            for epoch in range(past.epochs + 1):
                self._set_epoch(epoch)
                for callback in self.finetuning if epoch < past.epochs else ():
                    callback.on_train_epoch_start(self._trainer, module)
                for config in self._due(configs, epoch, None if epoch < past.epochs else past.rest):
                    ahead[id(config)] -= 1
                    if ahead[id(config)] < 0:
                        self._step(config.scheduler, module)
        vars(module).update(numbers)  # the hook has counted these steps before
        self.set_step(past.steps)
        self._set_batches(past)
        with torch.no_grad():
            for tensor, values in zip(tensors, received, strict=True):
                tensor.copy_(values)

    def _step(self, scheduler: LRScheduler, module: Any) -> None:
        """Replays one scheduler step through the module's hook, or directly if the hook fails.

        The module's hook may need what exists only during a training, such as a logged metric.
        """
        before = optimizer_state.position(scheduler)
        try:
            module.lr_scheduler_step(scheduler, None)
        except AttributeError, LookupError, TypeError:
            self.hook_failed = True
            if optimizer_state.position(scheduler) == before:
                scheduler.step()

    def _steps_made(self, scheduler: LRScheduler, module: Any) -> float:
        """Returns how many of the replayed steps a kept scheduler has behind it. If the module's own hook decides on
        each step, the scheduler's count does not tell, and it stays where it is."""
        made = max(0, optimizer_state.position(scheduler))
        return math.inf if made and type(module).lr_scheduler_step is not self._plain_step else made

    def set_step(self, step: int) -> None:
        """Sets the trainer's ``global_step``."""
        loop = self._trainer.fit_loop.epoch_loop
        loop.automatic_optimization.optim_progress.optimizer.step.total.completed = step
        loop.manual_optimization.optim_step_progress.total.completed = step

    def repeat_last_reload(self) -> None:
        """If the round begins between two reloads of the training loader, makes the loader in the earlier one's epoch.
        Lightning would make it in the present epoch, and count the next reload from there."""
        epoch = self._trainer.current_epoch
        every = self._trainer.reload_dataloaders_every_n_epochs
        if every and epoch % every:
            self._set_epoch(epoch - epoch % every)
            self._trainer.fit_loop.setup_data()
            self._set_epoch(epoch)

    def _set_batches(self, past: Position) -> None:
        """Sets the count behind ``total_batch_idx``, by which Lightning also times a validation across epochs."""
        batches = past.epochs * int(self._batches) if math.isfinite(self._batches) else 0
        batches += past.rest * self._accumulated(past.epochs)
        counts = self._trainer.fit_loop.epoch_loop.batch_progress.total
        counts.ready = batches
        counts.started = batches
        counts.processed = batches
        counts.completed = batches

    def _set_epoch(self, epoch: int) -> None:
        counts = self._trainer.fit_loop.epoch_progress.current
        counts.ready = epoch
        counts.started = epoch
        counts.processed = epoch
        counts.completed = epoch

    def _due(self, configs: list[Any], epoch: int, steps: int | None) -> Iterator[Any]:
        """Yields a scheduler's configuration each time that it is stepped in an epoch, or in its first ``steps``."""
        by_step = [config for config in configs if config.interval == "step"]
        accumulated = self._accumulated(epoch)
        count = self.steps_of(epoch) if steps is None else steps
        first = self._trainer.global_step
        count = int(count) if math.isfinite(count) else 0
        for step in range(count if by_step else 0):
            self.set_step(first + step + 1)
            batch = min((step + 1) * accumulated, self._batches)  # a frequency counts the batches of an epoch
            yield from (config for config in by_step if batch % config.frequency == 0)
        self.set_step(first + count)
        if steps is None:
            yield from (
                config for config in configs if config.interval == "epoch" and (epoch + 1) % config.frequency == 0
            )


def _copy_containers(state: Any) -> Any:
    """Copies the containers of a scheduler's state, but no other object: one may refer to the whole module."""
    if type(state) is dict:
        return {name: _copy_containers(value) for name, value in state.items()}
    return [_copy_containers(value) for value in state] if type(state) is list else state


def is_replayed(config: Any, module: Any) -> bool:
    """Whether Lightning steps a scheduler of torch by time alone."""
    return module.automatic_optimization and isinstance(config.scheduler, LRScheduler) and not config.reduce_on_plateau
