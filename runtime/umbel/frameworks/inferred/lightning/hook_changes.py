"""Carries what a script's own hooks of Lightning change during a training: learning rates, modes and frozen layers.

Each round begins with a new optimizer, and with the initial train/eval and requires_grad flags. The script's hooks are
not run again for earlier epochs. So Umbel compares the end of a round with its beginning, and keeps the difference in
the silo's committed state. The evaluation of the global model calls the validation hooks once more than a plain script
does, so what they change there is undone.
"""

import contextlib
import functools
import json
import sys
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

from umbel.frameworks.inferred.attributes import ABSENT, ObjectMark, changes, mark
from umbel.frameworks.inferred.lightning.epochs import Position, is_replayed
from umbel.frameworks.inferred.torch.script_state import OF_FRAMEWORKS
from umbel.frameworks.inferred.trainer_state import TrainerPart
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

Settings = list[list[dict[str, float]]]  # for each group of each optimizer

SETTINGS = ("lr", "momentum", "weight_decay")  # some optimizers keep their own state in a group's other numbers
# The changes to restore before and after `on_train_start`.
BEFORE_START = "modes"
AFTER_START = "later_modes"
NAME = "changed-by-hooks"  # in the silo's state
RATE_LOST = Remark(
    "rate of a hook",
    "a hook has changed a learning rate that a scheduler also sets. After a missed or shortened round, only the "
    "scheduler's part is preserved; make that change with a scheduler, such as MultiStepLR",
)


class WrappedHook(functools.partial[None]):
    """A wrapper with the module's hook as its first argument. A copy of the module gets the hook
    alone, because the wrapper refers to the trainer, which cannot be copied."""

    def __reduce__(self) -> tuple[Any, ...]:
        return functools.partial, self.args


class HookChanges:
    """The changes that a script's hooks make to the module and its optimizers, carried from round to round.

    Create one for each round, before the earlier epochs are replayed. ``state`` is the adapter's part of the silo's
    state.
    """

    def __init__(self, trainer: Any, module: Any, ctx: Context, state: dict[str, Any]) -> None:
        self._trainer = trainer
        self._module = module
        self._ctx = ctx
        self._state = state
        self._stored = json.loads(bytes(state[NAME])) if NAME in state else {}
        self._initial_settings = self._settings()
        self._modes_at: dict[str, dict[str, bool]] = {}  # before and after the module's `on_train_start`
        self._end = Position()
        self.parts: list[TrainerPart] = []  # restored and stored at the same moments
        self._scheduled_settings: Settings = []
        self._changed_by_hook = False  # in this round or an earlier one
        self._within_epoch = False
        self._finetunes = False

    @contextlib.contextmanager
    def carried(self, begin: Position, end: Position, finetunes: bool) -> Iterator[None]:
        """Wraps the module's hooks for one round, so that their changes carry over between rounds.

        Args:
            begin: Where the round starts in the whole training.
            end: Where the round ends.
            finetunes: Whether a replayed callback may set learning rates.
        """
        begins_mid_epoch = bool(begin.rest)
        self._within_epoch = begins_mid_epoch and self._stored.get("epoch", begin.epochs) == begin.epochs
        self._end = end
        self._finetunes = finetunes
        hooks = {
            "on_train_start": self._train_start,
            "on_train_epoch_start": self._epoch_start,
            "lr_scheduler_step": self._scheduler_step,
            "on_train_epoch_end": self._epoch_end,
        }
        own = {name: vars(self._module)[name] for name in hooks if name in vars(self._module)}
        for name, hook in hooks.items():
            setattr(self._module, name, WrappedHook(hook, getattr(self._module, name)))
        try:
            yield
        finally:
            for name in hooks:
                delattr(self._module, name)
            vars(self._module).update(own)

    def _train_start(self, hook: Callable[[], None]) -> None:
        """Calls ``on_train_start``, and then restores the state that earlier rounds have left.

        A plain script calls this hook once, so what it does in each round must neither add up nor undo what came later.
        """
        self._restore_modes(BEFORE_START)
        replayed = self._settings()
        hook()
        self._changed_by_hook = bool(self._trainer.lr_scheduler_configs) and self._settings() != replayed
        self._restore_modes(AFTER_START)
        for part in self.parts:
            part.restore()
        self._restore_settings()

    def _epoch_start(self, hook: Callable[[], None]) -> None:
        hook()
        if self._within_epoch:  # the last round has called it for this epoch already
            self._within_epoch = False
            self._restore_settings()

    def _scheduler_step(self, hook: Callable[..., None], *arguments: Any) -> None:
        self._changed_by_hook |= self._settings() != self._scheduled_settings
        hook(*arguments)
        self._scheduled_settings = self._settings()

    def _epoch_end(self, hook: Callable[[], None]) -> None:
        trainer = self._trainer
        cut_by_deadline = call_of(self._ctx).counter.cut
        if not (trainer.is_last_batch or cut_by_deadline):
            if self._end.rest and self._end.epochs == trainer.current_epoch:
                self._store()  # the next round goes on with this epoch, and calls the hook again
                hook()
                return
            loop = trainer.fit_loop.epoch_loop
            if not loop._num_ready_batches_reached():  # Lightning has not seen the epoch's batches in earlier rounds
                loop.update_lr_schedulers("epoch", update_plateau_schedulers=False)
        hook()
        self._store()

    def _restore_modes(self, moment: str) -> None:
        self._modes_at[moment] = self._modes()
        layers = dict(self._module.named_modules())
        parameters = dict(self._module.named_parameters())
        for name, mode in self._stored.get(moment, {}).items():
            if name in layers:
                layers[name].training = mode
            elif name in parameters:
                parameters[name].requires_grad_(mode)

    def _restore_settings(self) -> None:
        if self._stored.get("configured") == self._initial_settings:  # else the script has chosen new ones
            schedule_sets_rates = self._finetunes or self._trainer.lr_scheduler_configs
            if not schedule_sets_rates or self._stored["next_round"] == self._ctx.round:
                self._set(self._stored["settings"])
                self._changed_by_hook = True
            elif not self._finetunes:
                call_of(self._ctx).report.add(RATE_LOST)
        self._scheduled_settings = self._settings()

    def _store(self) -> None:
        for part in self.parts:
            part.store()
        stored: dict[str, Any] = {}
        for moment, earlier in self._modes_at.items():
            modes = {name: mode for name, mode in self._modes().items() if mode != earlier.get(name, mode)}
            if modes:
                stored[moment] = modes
        if not self._schedule_begins_again() and (
            self._changed_by_hook or self._settings() != self._scheduled_settings
        ):
            next_round = None if call_of(self._ctx).counter.cut else self._ctx.round + 1
            stored |= {"configured": self._initial_settings, "settings": self._settings(), "next_round": next_round}
        self._state.pop(NAME, None)
        if stored:
            stored["epoch"] = self._trainer.current_epoch
            self._state[NAME] = np.frombuffer(json.dumps(stored).encode(), np.uint8)

    def _schedule_begins_again(self) -> bool:
        """Whether there is a scheduler that is not replayed. A scheduler that Lightning does not know is recognized by
        the ``initial_lr`` that it has added to the parameter groups."""
        configs = self._trainer.lr_scheduler_configs
        known = [config.scheduler.optimizer for config in configs]
        groups = [
            group
            for optimizer in self._trainer.optimizers
            if optimizer not in known
            for group in optimizer.param_groups
        ]
        return any("initial_lr" in entry for entry in groups) or not all(
            is_replayed(entry, self._module) for entry in configs
        )

    def _modes(self) -> dict[str, bool]:
        """Returns whether each layer is in training mode, and whether each parameter requires a gradient."""
        trainable = {name: parameter.requires_grad for name, parameter in self._module.named_parameters()}
        return trainable | {name: layer.training for name, layer in self._module.named_modules()}

    def _settings(self) -> Settings:
        return [
            [_numeric_settings(group) for group in optimizer.param_groups] for optimizer in self._trainer.optimizers
        ]

    def _set(self, settings: Settings) -> None:
        for optimizer, groups in zip(self._trainer.optimizers, settings, strict=True):
            for group, numbers in zip(optimizer.param_groups, groups, strict=False):
                for name, number in numbers.items():
                    group[name] = group[name].fill_(number) if hasattr(group.get(name), "fill_") else number


def _numeric_settings(group: dict[str, Any]) -> dict[str, float]:
    """Returns a parameter group's tracked settings as floats.

    The learning rate may be a tensor, and is None in optimizers that choose it themselves.
    """
    return {name: float(group[name]) for name in SETTINGS if group.get(name) is not None}


@contextlib.contextmanager
def numbers_put_back(module: Any, notices: set[Remark]) -> Iterator[None]:
    """Undoes the block's changes to the numbers among the module's attributes.

    If a flag or another object has changed too, nothing is undone: a number may describe the object, and the flag may
    guard something that must be done only once. ``notices`` then gets a notice that names both.
    """
    metric = sys.modules["torchmetrics"].Metric  # Lightning has imported it
    namespaces = [vars(part) for part in module.modules() if not isinstance(part, metric)]
    before = [_marks(namespace) for namespace in namespaces]
    try:
        yield
    finally:
        changed = [changes(marks, _marks(namespace)) for marks, namespace in zip(before, namespaces, strict=True)]
        kinds = [(name, {*map(type, pair)}) for pairs in changed for name, pair in pairs.items()]
        others = [name for name, types in kinds if types & {ObjectMark, bool}]
        numbers = [name for name, types in kinds if not types & {ObjectMark, bool}]
        if others and numbers:
            text = (
                f"the evaluation of the global model has changed {', '.join(numbers[:4])}, and Umbel cannot undo that "
                f"because {others[0]} has changed too; if the training depends on it, make the change under "
                '`if self.trainer.state.fn == "fit":`'
            )
            notices.add(Remark(f"{numbers[0]} changed in evaluation", text))
        elif numbers:
            for namespace, pairs in zip(namespaces, changed, strict=True):
                for name, (old, _) in pairs.items():
                    if old is ABSENT:
                        del namespace[name]
                    else:
                        namespace[name] = old


def _marks(namespace: dict[str, Any]) -> dict[str, Any]:
    buffers = {name: namespace["_buffers"].get(name) for name in namespace.get("_non_persistent_buffers_set", ())}
    return {name: mark(value) for name, value in (namespace | buffers).items() if name not in OF_FRAMEWORKS}
