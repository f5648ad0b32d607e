"""Carries which layers and weights of a Keras model `train` or a callback has frozen or unfrozen."""

import contextlib
from collections.abc import Iterator
from typing import Any

import keras
import numpy as np

FLAGS = "trainable"  # in the silo's state


def flags(model: Any) -> Any:
    """Returns `trainable` of each layer, and then of each weight."""
    return np.array([part.trainable for part in _layers_and_weights(model)], np.int8)


@contextlib.contextmanager
def carried(model: Any, first: Any, state: dict[str, Any]) -> Iterator[None]:
    """Restores the ``trainable`` flags before one round's training, and saves any changes afterwards.

    Args:
        first: The flags that the factory has set.
    """
    if _set_flags(model, state.pop(FLAGS, first)):
        model.train_function = None
        model.test_function = None
        model.predict_function = None
    yield
    last = flags(model)
    if not np.array_equal(last, first):
        state[FLAGS] = last


def continuation(model: Any, state: dict[str, Any], name: str) -> Any:
    """Returns the last callback for a `fit` that continues another. It repeats what the earlier epochs have changed,
    because the `on_train_begin` of the other callbacks, which a plain script calls only once, may undo that."""
    begun = flags(model)
    name = f"{FLAGS}/{name}"

    def begin(_: Any) -> None:
        begun[:] = flags(model)
        _set_flags(model, np.clip(begun + state.get(name, 0), 0, 1))

    def end_epoch(*_: Any) -> None:
        change = flags(model) - begun
        if change.any() or name in state:
            state[name] = change

    return keras.callbacks.LambdaCallback(on_train_begin=begin, on_epoch_end=end_epoch)


def _layers_and_weights(model: Any) -> list[Any]:
    return [*model._flatten_layers(), *model.weights]


def _set_flags(model: Any, wanted: Any) -> bool:
    """Returns whether a flag has changed. A layer passes its flag on to its parts, which therefore come after it."""
    parts = _layers_and_weights(model)
    if len(parts) != len(wanted) or np.array_equal(flags(model), wanted):  # `train` may have added a layer
        return False
    for part, flag in zip(parts, wanted, strict=True):
        if part.trainable != flag:
            part.trainable = bool(flag)
    return True
