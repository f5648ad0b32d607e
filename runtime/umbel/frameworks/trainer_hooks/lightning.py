"""Lets a `Trainer` of Lightning report its steps, stop at the deadline, and go on where the last round ended.

With max_epochs=2 and 5 rounds, the module sees one training of 10 epochs: `trainer.max_epochs` reads 10, and round 3
runs the epochs 4 and 5. For that, a callback moves the new trainer's counters and schedules forward before it trains.

Lightning has two import names with separate classes. This file imports neither, and uses that of the user's module.
"""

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

from umbel.common.contracts import failure_codes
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
from umbel.sdk.context import Context, call_of
from umbel.sdk.loaders import length_of, may_be_ordered
from umbel.sdk.reported_metrics import Remark
from umbel.sdk.step_counter import SAME_ROWS

UNLIMITED = -1
OWN_STEP = Remark(
    "own scheduler step",
    "`lr_scheduler_step` failed when Umbel replayed the earlier rounds, so each such call counts as "
    "scheduler.step(); if the hook decides on the rate, use only self.global_step, self.current_epoch and what "
    "__init__ has set",
)
PRUNING = Remark(
    "pruning",
    "the masks of ModelPruning do not persist across rounds, so pruned weights grow back and the amounts do not add "
    "up; prune the job's final model instead, with torch.nn.utils.prune",
    failure_codes.TRAINING_STATE_LOST,
)
OTHER_LENGTH = Remark(
    "reloaded length",
    "a reloaded training loader has a different length, but global_step and the schedules count each earlier epoch "
    "as long as the first; if the training depends on them, set max_epochs on the Trainer, and use self.current_epoch",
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
_used_trainers: WeakKeyDictionary[Any, TrainerLimits] = WeakKeyDictionary()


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
        callbacks = configure() or []
        callbacks = callbacks if isinstance(callbacks, Sequence) else [callbacks]
        if continued:
            # No callback has been set up yet, so these are the attributes to restore after the round.
            for stateful in _find_per_round_callbacks([*module.trainer.callbacks, *callbacks], module):
                callback.undo.callback(vars(stateful).update, dict(vars(stateful)))
        return [*callbacks, callback]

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
    """The hooks of the callback. ``undo`` restores the trainer's settings afterwards, as the script may reuse it."""

    def __init__(self, ctx: Context, continued: bool, state: dict[str, Any]) -> None:
        self._state = state
        self._trainable_at_start: list[bool] | None = None
        self._accumulation: Accumulation | None = None
        self._stored_at_end: list[trainer_state.TrainerPart] = []
        self._callbacks: list[trainer_state.CallbackState] = []
        self._expects_stop = False
        self._ctx = ctx
        self._counter = call_of(ctx).counter
        self._continued = continued
        self._limits = TrainerLimits(UNLIMITED, UNLIMITED)  # of one round, as the user has set them
        self._steps_left = math.inf
        self._global_step = 0
        self._first_epoch_batches = math.inf
        self.undo = contextlib.ExitStack()

    def setup(self, trainer: Any, module: Any, stage: str) -> None:
        self.undo.callback(lambda: setattr(trainer, "callbacks", [c for c in trainer.callbacks if c is not self]))
        keep_sigterm(trainer)
        if stage != "fit":
            return
        trainers.delegate_steps(self._counter)
        limits = TrainerLimits(trainer.max_epochs, trainer.max_steps)
        self._limits = limits
        if _used_trainers.get(trainer) == limits:  # a script that has raised the limits wants the trainer to continue
            _reset_counters(trainer)
        _used_trainers[trainer] = limits
        trainer.should_stop = False
        if not self._continued:
            per_round = _find_per_round_callbacks(trainer.callbacks, module)
            trainer_state.note_kept([*_find_custom_callbacks(trainer, module), *per_round], self._ctx)
        else:  # `configure_optimizers` is to see the length of the whole job
            self._accumulation = Accumulation(trainer, self._state, self._ctx)
            self.undo.callback(limits.apply, trainer)
            rounds = trainers.total_rounds(self._ctx)
            job_limits = TrainerLimits(max(UNLIMITED, limits.epochs * rounds), max(UNLIMITED, limits.steps * rounds))
            job_limits.apply(trainer)

    def on_train_start(self, trainer: Any, module: Any) -> None:
        """Finds where this round begins in the whole training, reports its planned steps, and resumes there."""
        epochs, steps = (math.inf if limit == UNLIMITED else limit for limit in self._limits)
        self._first_epoch_batches = trainer.num_training_batches
        # A stream has no length, so the earlier rounds are measured by the batches that one of them has counted.
        stream_batches = int(self._state.get(BATCHES, 0)) if math.isinf(trainer.num_training_batches) else 0
        accumulation_by_epoch = self._accumulation.by_epoch if self._accumulation else {}
        timeline = Epochs(trainer, package_of(module), accumulation_by_epoch, stream_batches)
        if timeline.accumulation:  # a GradientAccumulationScheduler sets it, so it need not be recorded
            self._accumulation = None
        start = timeline.after(trainers.rounds_before(self._ctx), epochs, steps) if self._continued else Position()
        first_epoch = start.epochs + trainer.current_epoch

        # The plan does without that count, since a stream may have another length in this round.
        this_round = Epochs(trainer, package_of(module), accumulation_by_epoch)
        self._steps_left = this_round.planned(first_epoch, epochs - trainer.current_epoch, steps - trainer.global_step)
        planned = int(self._steps_left) if math.isfinite(self._steps_left) else 0
        countable = module.automatic_optimization or math.isinf(steps)  # else a batch makes any number of steps
        self._expects_stop = trainers.stops_early([*trainer.callbacks, module], self._counter)
        self._counter.delegate(planned, countable and not self._expects_stop)

        # Without shuffling, a round that reads a part of an epoch reads the same part each time.
        loader = trainer.train_dataloader
        in_order = hasattr(loader, "sampler") and may_be_ordered(loader)
        limited = trainer.num_training_batches < (length_of(loader) or math.inf)
        if in_order and (limited or self._steps_left < this_round.steps_of(first_epoch)):
            self._counter.report.add(SAME_ROWS)
        if self._continued:
            end = timeline.after(max(1, self._ctx.round), epochs, steps)
            self._resume(trainer, module, timeline, start, end)
        self._global_step = trainer.global_step

    def _resume(self, trainer: Any, module: Any, timeline: Epochs, start: Position, end: Position) -> None:
        """Puts the counters, the schedules and the frozen layers where the earlier rounds have left them."""
        if TRAINABLE in self._state:
            for parameter, trainable in zip(module.parameters(), self._state[TRAINABLE], strict=False):
                parameter.requires_grad_(bool(trainable))
        self.undo.enter_context(timeline.rewound_afterwards(module))
        # This notes the optimizers' settings as they were configured, so it comes before the replay changes them.
        changes = HookChanges(trainer, module, self._ctx, self._state)
        # Schedulers and Lightning's own callbacks are replayed without data.
        timeline.replay(start, module)
        if timeline.hook_failed:
            self._counter.report.add(OWN_STEP)
        # What the user's hooks have done cannot be replayed, and comes from the silo's state.
        changes.parts = self._list_stateful_parts(trainer, module, timeline)
        averaging = package_of(module).callbacks.StochasticWeightAveraging
        if any(isinstance(callback, averaging) for callback in trainer.callbacks):
            # It takes over the learning rate and begins again in each round, so its rate must not be carried as a
            # hook's change. Only the parts are restored, and `on_train_end` stores them.
            self._stored_at_end = changes.parts
            for part in changes.parts:
                part.restore()
        else:
            changes.parts += [OwnSchedulers(module, n, self._state, self._ctx) for n in range(len(trainer.optimizers))]
            self.undo.enter_context(changes.carried(start, end, bool(timeline.finetuning)))
        self.undo.enter_context(_show_job_limits(trainer))
        self._trainable_at_start = None if timeline.finetuning else _requires_grad_flags(module)
        # Under manual optimization, the steps do not follow from the batches. A missed round counts as an average one.
        if MANUAL_STEPS in self._state:
            rounds, steps = map(int, self._state[MANUAL_STEPS])
            start = start._replace(steps=steps * trainers.rounds_before(self._ctx) // rounds)
            timeline.set_step(start.steps)
        self._shift_limits(trainer, start)
        self._counter.report.add(*_report_resets(trainer, module))
        if end.rest:  # the round ends within an epoch
            length = timeline.steps_of(end.epochs)
            if math.isfinite(length):
                self._counter.report.add(*_report_partial_epoch(trainer, module, int(length), self._limits.steps))

    def _shift_limits(self, trainer: Any, start: Position) -> None:
        """Makes the round's limits count from ``start``. For example, after 4 epochs max_epochs=2 becomes 6."""
        epochs, steps = self._limits
        max_epochs = UNLIMITED if epochs == UNLIMITED else epochs + start.epochs
        max_steps = UNLIMITED if steps == UNLIMITED else steps + start.steps
        TrainerLimits(max_epochs, max_steps).apply(trainer)
        for loop, name, offset in (
            (trainer.fit_loop, "min_epochs", start.epochs),
            (trainer.fit_loop.epoch_loop, "min_steps", start.steps),
        ):
            minimum = getattr(loop, name)
            if minimum:
                self.undo.callback(setattr, loop, name, minimum)
                setattr(loop, name, minimum + offset)

    def _list_stateful_parts(self, trainer: Any, module: Any, timeline: Epochs) -> list[trainer_state.TrainerPart]:
        state = self._state
        ctx = self._ctx
        # A finetuning callback adds its parameter groups again when it is replayed.
        optimizer_indices = range(0 if timeline.finetuning else len(trainer.optimizers))
        custom = _find_custom_callbacks(trainer, module)
        base = package_of(module).Callback
        self._callbacks = list(
            trainer_state.of_callbacks(custom, base, lambda: trainer_state.count_hooks(module), state, ctx)
        )
        return [
            trainer_state.LossScale(trainer.precision_plugin, state, ctx),
            *self._callbacks,
            *(AddedParameters(module, index, self.undo, state, ctx) for index in optimizer_indices),
            *filter(None, [self._accumulation]),
            UnsavedChanges(module, state, ctx),
            ReloadedLoader(timeline, state, ctx),
        ]

    def on_train_epoch_start(self, trainer: Any, module: Any) -> None:
        if trainer.num_training_batches != self._first_epoch_batches:
            self._drop_plan()
            if self._continued and OTHER_LENGTH not in self._counter.report.remarks:
                self._counter.report.add(OTHER_LENGTH)

    def _drop_plan(self) -> None:
        """Called if an epoch has other steps than planned. Only ``max_steps`` then still fixes the round's length."""
        if self._limits.steps == UNLIMITED:
            self._steps_left = math.inf
            self._counter.delegate(None, certain=False)

    def on_train_epoch_end(self, trainer: Any, module: Any) -> None:
        if self._continued and math.isinf(trainer.num_training_batches) and trainer.is_last_batch:
            self._state.setdefault(BATCHES, np.array(trainer.fit_loop.epoch_loop.batch_progress.current.ready))

    def on_train_end(self, trainer: Any, module: Any) -> None:
        """A hook of the script's own is not replayed, so the layers that it has frozen or unfrozen are stored."""
        if not self._continued:
            return
        if not (module.automatic_optimization or self._counter.cut) and self._limits.steps == UNLIMITED:
            self._state[MANUAL_STEPS] = np.array([max(1, self._ctx.round), trainer.global_step])
        for part in self._stored_at_end:
            part.store()
        if trainer.should_stop and not (self._expects_stop or self._counter.cut):
            for callback in self._callbacks:  # any of them may have done it, and would stop each later round at once
                callback.note_stop()
                callback.store()
        if self._trainable_at_start not in (None, _requires_grad_flags(module)):
            self._state[TRAINABLE] = np.array(_requires_grad_flags(module), np.uint8)

    def on_train_batch_end(self, trainer: Any, module: Any, outputs: Any, batch: Any, index: int) -> None:
        if self._accumulation and self._accumulation.note(trainer.current_epoch, at_start=index == 0):
            self._drop_plan()
        step = trainer.global_step
        if step == self._global_step and module.automatic_optimization:
            return  # the gradients are still accumulated
        self._global_step = step
        self._steps_left -= 1
        if self._counter.trainer_step(last=self._steps_left == 0):
            # The deadline has come. Lightning ignores `should_stop` until these minimums are reached.
            for owner, name in ((trainer.fit_loop, "min_epochs"), (trainer.fit_loop.epoch_loop, "min_steps")):
                self.undo.callback(setattr, owner, name, getattr(owner, name))
                setattr(owner, name, 0)
            trainer.should_stop = True


@contextlib.contextmanager
def _show_job_limits(trainer: Any) -> Iterator[None]:
    """Lets the trainer go on showing its present limits, those of the whole job, while its loops get those at which the
    round ends. ``estimated_stepping_batches`` is computed from what it shows."""
    trainer_class: type = type(trainer)
    trainer._umbel_limits = TrainerLimits(trainer.max_epochs, trainer.max_steps)
    trainer.__class__ = _subclass_with_job_limits(trainer_class)
    try:
        yield
    finally:
        trainer.__class__ = trainer_class
        del trainer._umbel_limits


@cache
def _subclass_with_job_limits(base: type) -> type:
    """The two limits are read-only properties, which only a subclass can replace."""
    shown = {"max_epochs": "_umbel_limits.epochs", "max_steps": "_umbel_limits.steps"}
    return type(base.__name__, (base,), {name: property(attrgetter(path)) for name, path in shown.items()})


def _requires_grad_flags(module: Any) -> list[bool]:
    return [parameter.requires_grad for parameter in module.parameters()]


def _find_custom_callbacks(trainer: Any, module: Any) -> list[Any]:
    """Returns the callbacks that build on none of Lightning's."""
    package = package_of(module)
    classes = [value for value in vars(package.callbacks).values() if isinstance(value, type)]
    builtin = (RoundHooks, *(cls for cls in classes if cls is not package.Callback))
    return [callback for callback in trainer.callbacks if not isinstance(callback, builtin)]


def _report_resets(trainer: Any, module: Any) -> Iterator[Remark]:
    """Yields a notice for each scheduler and callback that begins again in each round."""
    for config in trainer.lr_scheduler_configs:
        if config.reduce_on_plateau:
            yield trainers.begins_again(config.scheduler)
    yield from map(trainers.begins_again, _find_per_round_callbacks(trainer.callbacks, module))
    if any(isinstance(callback, package_of(module).callbacks.ModelPruning) for callback in trainer.callbacks):
        yield PRUNING


def _report_partial_epoch(trainer: Any, module: Any, length: int, steps: int) -> Iterator[Remark]:
    """Yields a notice if something acts by the epoch, which has ``length`` steps, and the rounds do not fit it."""
    package = package_of(module)
    owners = [(callback, package.Callback) for callback in _find_custom_callbacks(trainer, module)]
    names = []
    if length % steps:  # else each epoch ends with a round, and these act once and on time
        shipped = (package.callbacks.BaseFinetuning, package.callbacks.GradientAccumulationScheduler)
        owners += [(callback, package.Callback) for callback in trainer.callbacks if isinstance(callback, shipped)]
        owners.append((module, package.LightningModule))
        for config in trainer.lr_scheduler_configs:
            if config.interval == "epoch":
                names.append(type(config.scheduler).__name__)
    for owner, base in owners:
        for hook in EPOCH_HOOKS:
            if getattr(type(owner), hook) is not getattr(base, hook):
                names.append(f"{type(owner).__name__}.{hook}")
    if names:
        yield Remark(
            "part of an epoch",
            f"max_steps={steps} ends a round within an epoch, so {names[0]} acts at different steps than in a plain "
            "script; if the training depends on it, write Trainer(max_epochs=1), or use global_step",
        )


def _find_per_round_callbacks(callbacks: Sequence[Any], module: Any) -> list[Any]:
    """Returns the callbacks whose state ends with the round.

    If a script makes one only once, it has to be reset. Its best score would otherwise stop the training of the next
    round or silo, and its averaged weights would be evaluated in place of the global model.
    """
    shipped = package_of(module).callbacks
    kinds = tuple(getattr(shipped, name) for name in WITHIN_A_ROUND if hasattr(shipped, name))
    return [callback for callback in callbacks if isinstance(callback, kinds)]


def _reset_counters(trainer: Any) -> None:
    """A trainer that has reached its limits would return at once in each later round."""
    loop = trainer.fit_loop.epoch_loop
    trainer.fit_loop.epoch_progress.reset()
    loop.batch_progress.reset()
    loop.automatic_optimization.optim_progress.reset()
    loop.manual_optimization.optim_step_progress.reset()
