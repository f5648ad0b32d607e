"""Observes which optimizers a Keras script steps."""

import contextlib
import weakref
from collections.abc import Iterator
from typing import Any

import keras

from umbel.sdk.solver_check import SolverSettings

BASE: Any = next(kind for kind in keras.optimizers.Optimizer.__mro__ if "iterations" in vars(kind))
APPLY = BASE.apply

# This lasts as long as the process, because a compiled function runs its Python code only once.
APPLIED: weakref.WeakSet[Any] = weakref.WeakSet()


class CurrentCalls:
    """The record of the running block. Its values are plain, because torch.compile mishandles weak references."""

    def __init__(self) -> None:
        self.applied: dict[int, Any] = {}  # the newest optimizer of each weight, however many the block creates


CALLS = CurrentCalls()


@contextlib.contextmanager
def watching() -> Iterator[dict[Any, int]]:
    """Yields a dict. After the block, it has the optimizers that have stepped, each with its count before the block."""
    before = {optimizer: steps_of(optimizer) for optimizer in APPLIED}
    stepped: dict[Any, int] = {}
    CALLS.applied = {}
    BASE.apply = _apply
    try:
        yield stepped
    finally:
        BASE.apply = APPLY
        APPLIED.update(CALLS.applied.values())
    stepped |= {it: before.get(it, 0) for it in APPLIED if steps_of(it) > before.get(it, 0)}


def _apply(optimizer: Any, *arguments: Any, **named: Any) -> Any:
    result = APPLY(optimizer, *arguments, **named)
    CALLS.applied[first_weight(optimizer)] = optimizer
    return result


def first_weight(optimizer: Any) -> int:
    """Identifies the weights that an optimizer trains."""
    return id(next(iter(optimizer._trainable_variables), None))


def steps_of(optimizer: Any) -> int:
    return int(keras.ops.convert_to_numpy(optimizer._iterations)) if has_value(optimizer._iterations) else 0


def has_value(variable: Any) -> bool:
    """Returns whether the variable still has its array, which a JAX step can take without giving one back."""
    return variable._value is not None and not getattr(variable._value, "is_deleted", bool)()


def settings_of(optimizer: Any, at_rest: bool) -> SolverSettings:
    if not isinstance(optimizer, keras.optimizers.SGD):
        return SolverSettings(type(optimizer).__name__)
    rate = float(keras.ops.convert_to_numpy(optimizer.learning_rate))
    return SolverSettings("SGD", rate, optimizer.momentum, optimizer.nesterov, at_rest)
