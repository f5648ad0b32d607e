"""Lets a `Trainer` of Lightning report its steps, stop at the deadline, and go on where the last round ended.

Lightning has two import names with separate classes. This file imports neither, and uses that of the user's module.
"""

from __future__ import annotations

import contextlib
import math
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial
from operator import attrgetter
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import numpy as np

from umbel.frameworks.common import trainers
from umbel.frameworks.inferred import trainer_state
from umbel.frameworks.inferred.lightning.epochs import Epochs, Position
from umbel.frameworks.inferred.lightning.hook_changes import HookChanges
from umbel.frameworks.inferred.lightning.outside_trainer import (
    Accumulation,
    AddedParameters,
    OwnSchedulers,
    ReloadedLoader,
    UnsavedChanges,
)
from umbel.frameworks.inferred.lightning.stale_reads import EarlierMetrics
from umbel.sdk.context import Context
from umbel.sdk.loaders import length_of, may_be_ordered
from umbel.sdk.reported_metrics import Remark
from umbel.sdk.steps import SAME_ROWS

UNLIMITED = -1
OWN_STEP = Remark(
    "own scheduler step",
    "`lr_scheduler_step` failed when Umbel replayed the earlier rounds, so each such call counts as scheduler.step(); "
    "if the hook decides on the rate, let it use only self.global_step, self.current_epoch and what __init__ has set",
)
PRUNING = Remark(
    "pruning",
    "the masks of ModelPruning do not last from round to round, so pruned weights grow back and the amounts do not "
    "add up; prune the job's final model instead, with torch.nn.utils.prune",
)
OTHER_LENGTH = Remark(
    "reloaded length",
    "a reloaded training loader has another length, but global_step and the schedules count each earlier epoch as "
    "long as the first; if the training depends on them, give the Trainer max_epochs, and go by self.current_epoch",
)
EPOCH_HOOKS = ("on_train_epoch_start", "on_train_epoch_end")
UNUSED_STEP_HOOKS = (
    "on_train_batch_start",
    "on_before_zero_grad",
    "on_before_backward",
    "on_after_backward",
    "on_before_optimizer_step",
)
BATCHES = "batches"  # in the silo's state: those of an epoch, if the loader has no length
MANUAL_STEPS = "manual-steps"  # in the silo's state: the last whole round, and the global step at its end
WITHIN_A_ROUND = ("EarlyStopping", "StochasticWeightAveraging", "WeightAveraging")  # callbacks that Lightning ships
TRAINABLE = "trainable"  # in the silo's state: whether each parameter requires a gradient


class TrainerLimits(NamedTuple):
    """The ``max_epochs`` and ``max_steps`` of a Lightning trainer."""

    epochs: int
    steps: int

    def apply(self, trainer: Any) -> None:
        trainer.fit_loop.max_epochs, trainer.fit_loop.epoch_loop.max_steps = self


# The trainers that have trained, with the limits that they had then.
_used: WeakKeyDictionary[Any, TrainerLimits] = WeakKeyDictionary()


def package_of(module: Any) -> Any:
    """Returns the package whose LightningModule this is, or None."""
    packages = filter(None, map(sys.modules.get, ("lightning.pytorch", "pytorch_lightning")))
    return next((package for package in packages if isinstance(module, package.LightningModule)), None)


@contextlib.contextmanager
def attached(module: Any, ctx: Context, continued: bool, state: dict[str, Any]) -> Iterator[None]:
    """Connects each `Trainer` that fits the module within this block to the current round.

    Args:
        continued: Whether the trainer's epochs, steps and schedules count over all rounds.
        state: The adapter's part of the silo's state.
    """
    callback = _callback_class(package_of(module).Callback)(ctx, continued, state)
    configure = module.configure_callbacks

    def with_callback() -> list[Any]:
        own = configure() or []
        own = own if isinstance(own, Sequence) else [own]
        if continued:  # here, because no callback has been set up yet
            for follower in _within_a_round([*module.trainer.callbacks, *own], module):
                callback.undo.callback(vars(follower).update, dict(vars(follower)))
        return [*own, callback]

    module.configure_callbacks = with_callback
    try:
        with interruptible():
            yield
    finally:
        del module.configure_callbacks
        callback.undo.close()


@contextlib.contextmanager
def interruptible() -> Iterator[None]:
    """Lightning turns a KeyboardInterrupt into ``sys.exit(1)``, which would count as a failure of the script."""
    try:
        yield
    except SystemExit as error:
        if isinstance(error.__context__, KeyboardInterrupt):
            raise error.__context__ from None
        raise


def keep_sigterm(trainer: Any) -> None:
    """Leaves SIGTERM to the process. Lightning's handler only sets a flag, which is not read after the last batch."""
    connector = trainer._signal_connector
    connector._register_signal = partial(_unless_sigterm, type(connector)._register_signal)


def _unless_sigterm(register: Callable[[int, Any], None], number: int, handler: Any) -> None:
    if number != signal.SIGTERM:
        register(number, handler)


@cache
def _callback_class(base: type) -> type:
    """Lightning skips a hook that is None. For an empty one, it would start and stop its profiler in each step."""
    return type("Round", (RoundHooks, base), dict.fromkeys(UNUSED_STEP_HOOKS))


class RoundHooks:
    """The hooks of the callback. ``undo`` gives a trainer that the script keeps its settings back."""

    def __init__(self, ctx: Context, continued: bool, state: dict[str, Any]) -> None:
        self._state = state
        self._at_start: list[bool] | None = None  # what is trainable
        self._accumulation: Accumulation | None = None
        self._stored_at_end: list[trainer_state.TrainerPart] = []
        self._callbacks: list[trainer_state.CallbackState] = []
        self._expects_stop = False
        self._ctx = ctx
        self._progress = ctx._progress
        self._continued = continued
        self._limits = TrainerLimits(UNLIMITED, UNLIMITED)
        self._left = math.inf  # steps
        self._global_step = 0
        self._batches = math.inf  # of the first epoch
        self.undo = contextlib.ExitStack()

    def setup(self, trainer: Any, module: Any, stage: str) -> None:
        self.undo.callback(lambda: setattr(trainer, "callbacks", [c for c in trainer.callbacks if c is not self]))
        keep_sigterm(trainer)
        if stage != "fit":
            return
        trainers.delegate_steps(self._progress)
        limits = TrainerLimits(trainer.max_epochs, trainer.max_steps)
        self._limits = limits
        if _used.get(trainer) == limits:
            _rewind(trainer)
        _used[trainer] = limits
        trainer.should_stop = False
        if not self._continued:
            followers = _within_a_round(trainer.callbacks, module)
            trainer_state.note_kept([*_own_callbacks(trainer, module), *followers], self._ctx)
        else:  # `configure_optimizers` is to see the length of the whole job
            self._accumulation = Accumulation(trainer, self._state, self._ctx)
            self.undo.callback(limits.apply, trainer)
            TrainerLimits(*(max(UNLIMITED, limit * trainers.total_rounds(self._ctx)) for limit in limits)).apply(
                trainer
            )

    def on_train_start(self, trainer: Any, module: Any) -> None:
        epochs, steps = (math.inf if limit == UNLIMITED else limit for limit in self._limits)
        self._batches = trainer.num_training_batches
        counted = int(self._state.get(BATCHES, 0)) if math.isinf(trainer.num_training_batches) else 0
        by_hooks = self._accumulation.by_epoch if self._accumulation else {}
        course = Epochs(trainer, package_of(module), by_hooks, counted)
        self._accumulation = None if course.accumulation else self._accumulation
        past = course.after(trainers.rounds_before(self._ctx), epochs, steps) if self._continued else Position()
        first = past.epochs + trainer.current_epoch
        known = Epochs(trainer, package_of(module), by_hooks)  # a stream may have another length in this round
        self._left = known.planned(first, epochs - trainer.current_epoch, steps - trainer.global_step)
        planned = int(self._left) if math.isfinite(self._left) else 0
        countable = module.automatic_optimization or math.isinf(steps)  # else a batch makes any number of steps
        self._expects_stop = trainers.stops_early([*trainer.callbacks, module], self._progress)
        self._progress.delegate(planned, countable and not self._expects_stop)
        loader = trainer.train_dataloader
        in_order = hasattr(loader, "sampler") and may_be_ordered(loader)
        limited = trainer.num_training_batches < (length_of(loader) or math.inf)
        if in_order and (limited or self._left < known.steps_of(first)):
            self._progress.remarks += (SAME_ROWS,)
        if self._continued:
            self._go_on(trainer, module, course, past, course.after(max(1, self._ctx.round), epochs, steps))
        self._global_step = trainer.global_step

    def _go_on(self, trainer: Any, module: Any, course: Epochs, past: Position, end: Position) -> None:
        """Puts the counters, the schedules and the frozen layers where the earlier rounds have left them."""
        if TRAINABLE in self._state:
            for parameter, trainable in zip(module.parameters(), self._state[TRAINABLE], strict=False):
                parameter.requires_grad_(bool(trainable))
        self.undo.enter_context(course.rewound_afterwards(module))
        changes = HookChanges(trainer, module, self._ctx, self._state)
        course.replay(past, module)
        if course.hook_failed:
            self._progress.remarks += (OWN_STEP,)
        changes.parts = self._parts(trainer, module, course)
        averaging = package_of(module).callbacks.StochasticWeightAveraging
        if any(isinstance(callback, averaging) for callback in trainer.callbacks):  # it takes over the learning rate
            self._stored_at_end = changes.parts
            for part in changes.parts:
                part.restore()
        else:
            changes.parts += [OwnSchedulers(module, n, self._state, self._ctx) for n in range(len(trainer.optimizers))]
            self.undo.enter_context(changes.carried(past, end, bool(course.finetuning)))
        self.undo.enter_context(_limits_shown(trainer))
        self._at_start = None if course.finetuning else _trainable(module)
        loop = trainer.fit_loop.epoch_loop
        if MANUAL_STEPS in self._state:  # a missed round counts like the mean of the others
            rounds, steps = map(int, self._state[MANUAL_STEPS])
            past = past._replace(steps=steps * trainers.rounds_before(self._ctx) // rounds)
            course.set_step(past.steps)
        starts = zip(self._limits, (past.epochs, past.steps), strict=True)
        TrainerLimits(*(limit if limit == UNLIMITED else limit + start for limit, start in starts)).apply(trainer)
        for owner, name, start in ((trainer.fit_loop, "min_epochs", past.epochs), (loop, "min_steps", past.steps)):
            least = getattr(owner, name)
            if least:
                self.undo.callback(setattr, owner, name, least)
                setattr(owner, name, least + start)
        self._progress.remarks += tuple(_not_continued(trainer, module))
        if end.rest:
            length = course.steps_of(end.epochs)
            if math.isfinite(length):
                self._progress.remarks += tuple(_out_of_step(trainer, module, int(length), self._limits.steps))

    def _parts(self, trainer: Any, module: Any, course: Epochs) -> list[trainer_state.TrainerPart]:
        where = (self._state, self._ctx)
        numbers = range(0 if course.finetuning else len(trainer.optimizers))
        own = _own_callbacks(trainer, module)
        base = package_of(module).Callback
        self._callbacks = list(trainer_state.of_callbacks(own, base, lambda: trainer_state.count_hooks(module), *where))
        return [
            trainer_state.LossScale(trainer.precision_plugin, *where),
            *self._callbacks,
            *(AddedParameters(module, number, self.undo, *where) for number in numbers),
            *filter(None, [self._accumulation]),
            UnsavedChanges(module, *where),
            EarlierMetrics(trainer, self.undo, *where),
            ReloadedLoader(course, *where),
        ]

    def on_train_epoch_start(self, trainer: Any, module: Any) -> None:
        if trainer.num_training_batches != self._batches:
            self._drop_plan()
            if self._continued and OTHER_LENGTH not in self._progress.remarks:
                self._progress.remarks += (OTHER_LENGTH,)

    def _drop_plan(self) -> None:
        """An epoch has other steps than planned."""
        if self._limits.steps == UNLIMITED:
            self._left = math.inf
            self._progress.delegate(None, certain=False)

    def on_train_epoch_end(self, trainer: Any, module: Any) -> None:
        if self._continued and math.isinf(trainer.num_training_batches) and trainer.is_last_batch:
            self._state.setdefault(BATCHES, np.array(trainer.fit_loop.epoch_loop.batch_progress.current.ready))

    def on_train_end(self, trainer: Any, module: Any) -> None:
        """A hook of the script's own is not replayed, so the layers that it has frozen or unfrozen are stored."""
        if not self._continued:
            return
        if not (module.automatic_optimization or self._progress.cut) and self._limits.steps == UNLIMITED:
            self._state[MANUAL_STEPS] = np.array([max(1, self._ctx.round), trainer.global_step])
        for part in self._stored_at_end:
            part.store()
        if trainer.should_stop and not (self._expects_stop or self._progress.cut):
            for callback in self._callbacks:  # any of them may have done it, and would stop each later round at once
                callback.note_stop()
                callback.store()
        if self._at_start not in (None, _trainable(module)):
            self._state[TRAINABLE] = np.array(_trainable(module), np.uint8)

    def on_train_batch_end(self, trainer: Any, module: Any, outputs: Any, batch: Any, index: int) -> None:
        if self._accumulation and self._accumulation.note(trainer.current_epoch, at_start=index == 0):
            self._drop_plan()
        step = trainer.global_step
        if step == self._global_step and module.automatic_optimization:
            return  # the gradients are still accumulated
        self._global_step = step
        self._left -= 1
        if self._progress.trainer_step(last=self._left == 0):
            for owner, name in ((trainer.fit_loop, "min_epochs"), (trainer.fit_loop.epoch_loop, "min_steps")):
                self.undo.callback(setattr, owner, name, getattr(owner, name))
                setattr(owner, name, 0)
            trainer.should_stop = True


@contextlib.contextmanager
def _limits_shown(trainer: Any) -> Iterator[None]:
    """Lets the trainer go on showing its present limits, those of the whole job, while its loops get those at which the
    round ends. ``estimated_stepping_batches`` is computed from what it shows."""
    kind: type = type(trainer)
    trainer._umbel_limits = TrainerLimits(trainer.max_epochs, trainer.max_steps)
    trainer.__class__ = _showing_limits(kind)
    try:
        yield
    finally:
        trainer.__class__ = kind
        del trainer._umbel_limits


@cache
def _showing_limits(kind: type) -> type:
    shown = {"max_epochs": "_umbel_limits.epochs", "max_steps": "_umbel_limits.steps"}
    return type(kind.__name__, (kind,), {name: property(attrgetter(path)) for name, path in shown.items()})


def _trainable(module: Any) -> list[bool]:
    return [parameter.requires_grad for parameter in module.parameters()]


def _own_callbacks(trainer: Any, module: Any) -> list[Any]:
    """Returns the callbacks that build on none of Lightning's."""
    package = package_of(module)
    kinds = [kind for kind in vars(package.callbacks).values() if isinstance(kind, type)]
    shipped = (RoundHooks, *(kind for kind in kinds if kind is not package.Callback))
    return [callback for callback in trainer.callbacks if not isinstance(callback, shipped)]


def _not_continued(trainer: Any, module: Any) -> Iterator[Remark]:
    """Yields a notice for each scheduler and callback that begins again in each round."""
    for config in trainer.lr_scheduler_configs:
        if config.reduce_on_plateau:
            yield trainers.begins_again(config.scheduler)
    yield from map(trainers.begins_again, _within_a_round(trainer.callbacks, module))
    if any(isinstance(callback, package_of(module).callbacks.ModelPruning) for callback in trainer.callbacks):
        yield PRUNING


def _out_of_step(trainer: Any, module: Any, length: int, steps: int) -> Iterator[Remark]:
    """Yields a notice if something acts by the epoch, which has ``length`` steps, and the rounds do not fit it."""
    package = package_of(module)
    owners = [(callback, package.Callback) for callback in _own_callbacks(trainer, module)]
    names = []
    if length % steps:  # else each epoch ends with a round, and these act once and on time
        shipped = (package.callbacks.BaseFinetuning, package.callbacks.GradientAccumulationScheduler)
        owners += [(callback, package.Callback) for callback in trainer.callbacks if isinstance(callback, shipped)]
        owners.append((module, package.LightningModule))
        names = [type(one.scheduler).__name__ for one in trainer.lr_scheduler_configs if one.interval == "epoch"]
    names += [
        f"{type(owner).__name__}.{hook}"
        for owner, base in owners
        for hook in EPOCH_HOOKS
        if getattr(type(owner), hook) is not getattr(base, hook)
    ]
    if names:
        yield Remark(
            "part of an epoch",
            f"max_steps={steps} ends a round within an epoch, so {names[0]} acts at other steps than in a plain "
            "script; if the training depends on it, write Trainer(max_epochs=1), or go by global_step",
        )


def _within_a_round(callbacks: Sequence[Any], module: Any) -> list[Any]:
    """Returns the callbacks whose state ends with the round.

    If a script makes one only once, it has to be reset. Its best score would otherwise stop the training of the next
    round or silo, and its averaged weights would be evaluated in place of the global model.
    """
    shipped = package_of(module).callbacks
    kinds = tuple(getattr(shipped, name) for name in WITHIN_A_ROUND if hasattr(shipped, name))
    return [callback for callback in callbacks if isinstance(callback, kinds)]


def _rewind(trainer: Any) -> None:
    """A trainer that has reached its limits would return at once in each later round."""
    loop = trainer.fit_loop.epoch_loop
    trainer.fit_loop.epoch_progress.reset()
    loop.batch_progress.reset()
    loop.automatic_optimization.optim_progress.reset()
    loop.manual_optimization.optim_step_progress.reset()
