"""Carries the counters of the Keras callbacks that a script makes once.

A callback that `train` creates, or a number that `on_train_begin` sets, begins again in each `fit`. That may be meant,
as for a best loss or a time, so it only gets a notice.
"""

import contextlib
import sys
from collections.abc import Iterator, Mapping
from typing import Any

import keras

from umbel.frameworks.inferred.attributes import NUMBERS, Attributes
from umbel.frameworks.inferred.script_variables import script_variables
from umbel.frameworks.inferred.unsaved_values import SHARED, noticing, numbers_of
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

WITHIN_A_ROUND = (keras.callbacks.ReduceLROnPlateau, keras.callbacks.EarlyStopping, keras.callbacks.SwapEMAWeights)
SET_BY_FIT = ("params", "_model", "model")
REMEDY = "compute it from self.model.optimizer.iterations or the epoch"


def is_own(callback: Any) -> bool:
    """Whether a callback runs the script's own code."""
    return isinstance(callback, keras.callbacks.LambdaCallback) or type(callback) not in vars(keras.callbacks).values()


def is_progress_bar(callback: Any) -> bool:
    return isinstance(callback, keras.callbacks.ProgbarLogger) or type(callback).__module__ == "tqdm.keras"


def _can_last(value: Any) -> bool:
    is_callback = issubclass(type(value), keras.callbacks.Callback)
    return is_callback and is_own(value) and not (is_progress_bar(value) or isinstance(value, WITHIN_A_ROUND))


class KeptCallbacks:
    """The callbacks that exist before the first call of `train`. Copies of a client share them, as they do `train`."""

    def __init__(self, train: Any) -> None:
        self._train = train
        self._found: dict[int, Attributes] | None = None

    def __deepcopy__(self, memo: dict[int, Any]) -> KeptCallbacks:
        return self

    def __contains__(self, callback: Any) -> bool:
        return id(callback) in self._attributes()

    @contextlib.contextmanager
    def training(self, state: dict[str, Any], ctx: Context) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for attributes in self._attributes().values():
                stack.enter_context(attributes.training(state, ctx))
            yield

    def noticing_others(self, model: Any, ctx: Context) -> contextlib.AbstractContextManager[None]:
        """Names the model's numbers, and the numbers and scalar variables around `train`, that a training changes."""
        own = set(map(id, model.variables))
        kinds = (keras.Variable, getattr(sys.modules.get("tensorflow"), "Variable", keras.Variable))

        def is_scalar(value: Any) -> bool:
            is_variable = issubclass(type(value), kinds) and id(value) not in own and value.shape == ()
            return is_variable or (issubclass(type(value), NUMBERS) and type(value) is not bool)

        def read() -> dict[str, str]:
            found = script_variables(self._train, is_scalar).items()
            around = {name: repr(it if isinstance(it, NUMBERS) else it.numpy()) for name, (it, _) in found}
            return _settings(model) | around

        return noticing(read, SHARED, "set it from the epoch, in a callback's `on_epoch_begin`", ctx)

    def restore(self, state: Mapping[str, Any], ctx: Context) -> None:
        for attributes in self._attributes().values():
            attributes.restore(state, ctx)

    def _attributes(self) -> dict[int, Attributes]:
        if self._found is None:
            self._found = {
                id(callback): Attributes(f"callback/{name}", {name: callback}, lambda _: REMEDY, SET_BY_FIT)
                for name, (callback, _) in script_variables(self._train, _can_last).items()
            }
        return self._found


@contextlib.contextmanager
def begins_again(callback: Any, ctx: Context) -> Iterator[None]:
    """Gives a notice if the block changes a number of the callback."""
    before = _numbers(callback)
    yield
    changed = [name for name, value in _numbers(callback).items() if value != before.get(name)]
    if changed:
        kind = type(callback).__name__
        text = (
            f"{kind}.{changed[0]} is not preserved across rounds; if it should be, set its first value only in "
            f"`__init__`, and write callback = {kind}(…) once, outside `train` and in the same file"
        )
        call_of(ctx).report.add(Remark(f"{kind}.{changed[0]}", text))


def _numbers(callback: Any) -> dict[str, str]:
    return {name: repr(value) for name, value in vars(callback).items() if isinstance(value, NUMBERS)}


def _settings(model: Any) -> dict[str, str]:
    """Returns the numbers of a model, of its layers, and of their regularizers, constraints and losses."""
    kinds = (keras.Regularizer, keras.constraints.Constraint, keras.Loss)
    found: dict[str, str] = {}
    for layer in model._flatten_layers():
        prefix = "model" if layer is model else layer.name
        found |= numbers_of(layer, prefix)
        for name, part in vars(layer).items():
            if issubclass(type(part), kinds):
                found |= numbers_of(part, f"{prefix}.{name}")
    return found
