"""Lets a script's own callbacks of Keras see the optimizer's steps of the whole job.

The optimizer itself counts from zero in each round, because Adam corrects its new moments by that count.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from typing import Any

import keras

from umbel.frameworks.inferred.keras.kept_callbacks import (
    KeptCallbacks,
    begins_again,
    is_progress_bar,
)
from umbel.frameworks.inferred.keras.keras_steps import ignoring_reads
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

STEPS = "iterations"  # in the silo's state
HOOKS = [f"on_{part}_{end}" for part in ("epoch", "batch", "train_batch") for end in ("begin", "end")]
OWN_ITERATIONS = Remark(
    "own iterations",
    "`train` takes ctx, so optimizer.iterations, which a callback reads, begins at 0 in each round; add the steps of "
    "the earlier rounds, or use a LearningRateSchedule",
)
TOTAL_EPOCHS = Remark(
    "total epochs",
    'a callback reads self.params["epochs"], which is the end of this `fit` and not of the job; if a schedule depends '
    "on it, give the callback the job's number of epochs",
)


class FitParameters(dict[str, Any]):
    """The ``params`` of a callback. They note whether the number of epochs was read."""

    epochs_read = False

    def __getitem__(self, name: str) -> Any:
        self.epochs_read |= name == "epochs"
        return super().__getitem__(name)

    def get(self, name: str, default: Any = None) -> Any:
        self.epochs_read |= name == "epochs"
        return super().get(name, default)


class JobCounters:
    """The counters that callbacks read in one round.

    Args:
        optimizer: The optimizer that the factory has compiled, or None.
        knows_round: Whether ``train`` receives the context, and so may already account for earlier rounds.
    """

    def __init__(
        self, optimizer: Any, state: dict[str, Any], ctx: Context, knows_round: bool, kept: KeptCallbacks
    ) -> None:
        self._kept = kept
        self._optimizer = optimizer
        self._state = state
        self._ctx = ctx
        self._knows_round = knows_round
        self._earlier = int(state[STEPS]) - self._steps() if STEPS in state else 0
        self._in_hook = False
        self._read = False
        self._shown = False

    @contextlib.contextmanager
    def shown_to(self, callbacks: list[Any]) -> Iterator[None]:
        """Shows the whole job's counters to the script's own callbacks during one call of ``fit``."""
        callbacks = [callback for callback in callbacks if not is_progress_bar(callback)]
        with contextlib.ExitStack() as undo:
            for callback in callbacks:
                if callback in self._kept:
                    _wrap(callback, "on_train_begin", functools.partial(self._begin, callback), undo)
                else:
                    undo.enter_context(begins_again(callback, self._ctx))
                _wrap(callback, "set_params", lambda method, params: method(FitParameters(params)), undo)
                for name in (name for name in HOOKS if overrides(callback, name)):
                    _wrap(callback, name, functools.partial(ignoring_reads, self._call_hook), undo)
            yield
        if any(getattr(getattr(callback, "params", None), "epochs_read", False) for callback in callbacks):
            call_of(self._ctx).report.add(TOTAL_EPOCHS)
        if self._read and self._knows_round:
            call_of(self._ctx).report.add(OWN_ITERATIONS)
        self._shown |= bool(callbacks)

    def store(self) -> None:
        """Stores the count at the round's end, so that it includes the steps that no callback has seen."""
        if self._optimizer is not None and (self._shown or STEPS in self._state):
            self._state[STEPS] = self._earlier + self._steps()

    def _begin(self, callback: Any, hook: Callable[..., Any], *arguments: Any, **named: Any) -> None:
        with begins_again(callback, self._ctx):
            hook(*arguments, **named)

    def _steps(self) -> int:
        return int(keras.ops.convert_to_numpy(self._optimizer.iterations))

    def _call_hook(self, hook: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        """Calls a callback's hook while the optimizer's ``iterations`` includes the earlier rounds.

        That property is inherited, so it can be shadowed only on a class.
        """
        if self._in_hook or not self._earlier:
            return hook(*arguments, **named)
        kind = keras.optimizers.Optimizer
        self._in_hook = True
        kind.iterations = property(functools.partial(self._iterations, kind.iterations.fget))
        try:
            return hook(*arguments, **named)
        finally:
            self._in_hook = False
            del kind.iterations

    def _iterations(self, original: Callable[[Any], Any], optimizer: Any) -> Any:
        own = original(optimizer)
        self._read |= optimizer is self._optimizer
        if optimizer is not self._optimizer or self._knows_round:
            return own
        return keras.Variable(own + self._earlier, dtype="int", trainable=False, name="iteration")


def overrides(callback: Any, name: str) -> bool:
    """Whether a callback has a method of its own under this name."""
    method = getattr(callback, name, None)
    return getattr(method, "__func__", method) is not vars(keras.callbacks.Callback)[name]


def _wrap(callback: Any, name: str, wrapper: Callable[..., Any], undo: contextlib.ExitStack) -> None:
    method = getattr(callback, name)
    if name in vars(callback):
        undo.callback(setattr, callback, name, method)
    else:
        undo.callback(delattr, callback, name)
    setattr(callback, name, functools.partial(wrapper, method))
