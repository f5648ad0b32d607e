"""Carries the state of an optimizer that a JAX script makes once and keeps outside its parameters.

Optax makes such a state of named tuples of arrays. A silo's values are in place only during its call, so the silos of a
simulation can share the variable.
"""

import contextlib
from collections.abc import Container, Iterator
from typing import Any

import jax
import numpy as np

from umbel.common.contracts import failure_codes
from umbel.common.contracts.failure_codes import FailureCode
from umbel.frameworks.inferred.script_variables import ScriptVariable, script_variables
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark


class OptaxStates:
    """The states that `train` can reach. Copies of a client share them, as they do `train`."""

    def __init__(self, train: Any) -> None:
        self._train = train
        self._of_evaluate: set[str] = set()  # an evaluation commits nothing, so what it changes stays in the process

    def __deepcopy__(self, memo: dict[int, Any]) -> OptaxStates:
        return self

    @contextlib.contextmanager
    def training(self, state: dict[str, Any], ctx: Context) -> Iterator[None]:
        for name in self._of_evaluate:
            _give_up(
                name, "`evaluate` changes it; change it only in `train`", state, ctx, failure_codes.TRAINING_STATE_LOST
            )
        with self._in_place(state) as given:
            yield
            for name, (value, _) in self._found(given).items():
                leaves, structure = jax.tree_util.tree_flatten(value)
                if name not in given or structure != given[name][1]:
                    given.pop(name, None)
                    line = f"write {name} = optimizer.init(parameters) once, outside `train`"
                    _give_up(name, f"`train` has created it; if later rounds use it, {line}", state, ctx)
                elif _differs(value, given[name][0]):
                    state |= {f"{name}/{number}": np.array(leaf) for number, leaf in enumerate(leaves)}

    @contextlib.contextmanager
    def evaluating(self, state: dict[str, Any]) -> Iterator[None]:
        with self._in_place(state) as given:
            yield
            for name, (value, _) in self._found(given).items():
                if name not in given or _differs(value, given[name][0]):
                    given.pop(name, None)
                    self._of_evaluate.add(name)

    @contextlib.contextmanager
    def _in_place(self, state: dict[str, Any]) -> Iterator[dict[str, tuple[list[Any], Any]]]:
        """Yields each variable's leaves and structure. Those that remain in this dict are reset afterward."""
        before = self._found()
        given = {}
        for name, (value, assign) in before.items():
            leaves, structure = jax.tree_util.tree_flatten(value)
            # These are copies, because a step may donate its arguments.
            leaves = [jax.numpy.array(state.get(f"{name}/{n}", leaf), copy=True) for n, leaf in enumerate(leaves)]
            assign(jax.tree_util.tree_unflatten(structure, leaves))
            given[name] = leaves, structure
        try:
            yield given
        finally:
            for found in (before, self._found(given)):  # the call may have replaced the dict that holds a state
                for name in given.keys() & found.keys():
                    found[name].assign(before[name].value)

    def _found(self, given: Container[str] = ()) -> dict[str, ScriptVariable]:
        """Returns the script's variables that hold an optimizer state for training.

        A state that was ``given`` may now hold plain numbers, as after `state.hyperparams[name] = 0.1`.
        """
        found = script_variables(self._train, _has_named_tuple)
        found = {name: it for name, it in found.items() if _is_state(it.value, plain=name in given)}
        return {name: variable for name, variable in found.items() if name not in self._of_evaluate}


def _differs(value: Any, leaves: list[Any]) -> bool:
    return list(map(id, jax.tree_util.tree_leaves(value))) != list(map(id, leaves))


def _give_up(name: str, reason: str, state: dict[str, Any], ctx: Context, code: FailureCode | None = None) -> None:
    for stale in [key for key in state if key.startswith(f"{name}/")]:
        del state[stale]
    text = f"{name} is lost on restart, and shared between simulated silos, because {reason}"
    call_of(ctx).report.add(Remark(f"state {name}", text, code))


def _is_state(value: Any, plain: bool) -> bool:
    leaves = jax.tree_util.tree_leaves(value)
    return bool(leaves) and all(
        (isinstance(leaf, jax.Array) and isinstance(leaf.dtype, np.dtype) and not leaf.is_deleted())
        or (plain and isinstance(leaf, int | float | np.number | np.ndarray))
        for leaf in leaves
    )


def _has_named_tuple(value: Any) -> bool:
    return issubclass(type(value), tuple) and (hasattr(value, "_fields") or any(map(_has_named_tuple, value)))
