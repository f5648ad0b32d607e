"""Makes ``optimizer.iterations`` count the steps of all rounds when a user's Keras callback reads it.

The optimizer itself counts from zero in each round, because Adam uses that count for the bias correction of its new
moment estimates. The module also reports callbacks that depend on a value that is not carried over between rounds.
"""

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
from umbel.sdk.context import Context

STEPS = "iterations"  # the key of the job's step count in the silo's state
HOOKS = [f"on_{part}_{end}" for part in ("epoch", "batch", "train_batch") for end in ("begin", "end")]


class JobCounters:
    """Adds the steps of earlier rounds to the step count that callbacks read during one round.

    Args:
        optimizer: The optimizer that the factory has compiled, or None.
        state: The silo's state, which carries the step count between rounds.
        knows_round: Whether ``train`` receives the context, and so may already account for earlier rounds. If so,
            the count is left unchanged.
        kept: The callbacks that were created outside ``train``, whose attributes are carried over between rounds.
    """

    def __init__(
        self, optimizer: Any, state: dict[str, Any], ctx: Context, knows_round: bool, kept: KeptCallbacks
    ) -> None:
        self._kept = kept
        self._optimizer = optimizer
        self._state = state
        self._ctx = ctx
        self._knows_round = knows_round
        self._earlier_steps = int(state[STEPS]) - self._steps() if STEPS in state else 0
        self._in_hook = False
        self._had_callbacks = False

    @contextlib.contextmanager
    def shown_to(self, callbacks: list[Any]) -> Iterator[None]:
        """Patches the user's callbacks for one call of ``fit``, so that their hooks see the job's step count."""
        callbacks = [callback for callback in callbacks if not is_progress_bar(callback)]
        with contextlib.ExitStack() as undo:
            for callback in callbacks:
                # `begins_again` reports numeric attributes that restart in each round. A kept callback loses only
                # those that `on_train_begin` resets; any other callback loses all that `fit` changes.
                if callback in self._kept:
                    _wrap(callback, "on_train_begin", functools.partial(self._check_train_begin, callback), undo)
                else:
                    undo.enter_context(begins_again(callback, self._ctx))
                for name in (name for name in HOOKS if overrides(callback, name)):
                    _wrap(callback, name, self._call_hook, undo)
            yield
        self._had_callbacks |= bool(callbacks)

    def store(self) -> None:
        """Stores the count at the round's end, so that it includes the steps that no callback has seen."""
        if self._optimizer is not None and (self._had_callbacks or STEPS in self._state):
            self._state[STEPS] = self._earlier_steps + self._steps()

    def _check_train_begin(self, callback: Any, hook: Callable[..., Any], *arguments: Any, **named: Any) -> None:
        with begins_again(callback, self._ctx):
            hook(*arguments, **named)

    def _steps(self) -> int:
        return int(keras.ops.convert_to_numpy(self._optimizer.iterations))

    def _call_hook(self, hook: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        """Calls a callback's hook while the optimizer's ``iterations`` includes the earlier rounds.

        That property is inherited, so it can be shadowed only on a class.
        """
        if self._in_hook or not self._earlier_steps:
            return hook(*arguments, **named)
        optimizer_class = keras.optimizers.Optimizer
        self._in_hook = True
        optimizer_class.iterations = property(functools.partial(self._iterations, optimizer_class.iterations.fget))
        try:
            return hook(*arguments, **named)
        finally:
            self._in_hook = False
            del optimizer_class.iterations

    def _iterations(self, original: Callable[[Any], Any], optimizer: Any) -> Any:
        round_steps = original(optimizer)
        if optimizer is not self._optimizer or self._knows_round:
            return round_steps
        return keras.Variable(round_steps + self._earlier_steps, dtype="int", trainable=False, name="iteration")


def overrides(callback: Any, name: str) -> bool:
    """Returns whether a callback overrides this method of ``keras.callbacks.Callback``."""
    method = getattr(callback, name, None)
    return getattr(method, "__func__", method) is not vars(keras.callbacks.Callback)[name]


def _wrap(callback: Any, name: str, wrapper: Callable[..., Any], undo: contextlib.ExitStack) -> None:
    """Replaces a callback's method with ``wrapper(method, ...)`` until ``undo`` closes."""
    method = getattr(callback, name)
    if name in vars(callback):
        undo.callback(setattr, callback, name, method)
    else:
        undo.callback(delattr, callback, name)
    setattr(callback, name, functools.partial(wrapper, method))
