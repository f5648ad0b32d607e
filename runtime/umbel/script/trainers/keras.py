"""Makes a round of each epoch of a Keras model's `fit`.

Keras' own checkpoints lack the random generators of its layers and the state of its callbacks. So a checkpoint has
all variables of the model and its optimizer, and what the callbacks that follow a metric have counted.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable, Collection, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import keras
import numpy as np

from umbel.frameworks.keras.counts import without_counts
from umbel.frameworks.keras.names import weights_by_name
from umbel.script.errors import ScriptError
from umbel.script.messages import ModelDescription
from umbel.script.trainers.run import TrainerRun
from umbel.script.weights import Named, Weights

DECIDING = (keras.callbacks.EarlyStopping, keras.callbacks.ReduceLROnPlateau, keras.callbacks.ModelCheckpoint)
CLOSING = ("use_ema", "restore_best_weights")  # with these, `fit` replaces the weights at its end
COUNTED = ("best", "best_epoch", "best_weights", "wait", "cooldown_counter")


def run_training(run: TrainerRun, model: Any, package: str, fit: Callable[..., Any], *given: Any, **named: Any) -> Any:
    run.check_ranks(1, "give a Keras model one rank")
    call = inspect.signature(keras.Model.fit).bind(model, *given, **named).arguments
    call.pop("self")
    held_out = _held_out(run, call)
    if run.tests:
        return _test(run, model, call, held_out)
    split = 0 if call.get("validation_data") is not None else call.get("validation_split", 0)
    rows = _rows(call.get("x"))
    examples = run.count("examples", range(_kept_rows(len(rows), split)) if split and rows is not None else rows)
    own = keras.tree.flatten(call.get("callbacks") or [])
    call["callbacks"] = [
        KerasRounds(run, examples, held_out, own, partial(_validate, run, model, call, held_out)),
        *own,
    ]
    if run.resumed:
        call["initial_epoch"] = int(run.resumed.read_text())
    return fit(**call)


def _rows(x: Any) -> Any:
    """Returns what `TrainerRun.count` can count. The length of a dataset of batches is not that of its examples."""
    first = next(iter(keras.tree.flatten(x)), None)
    shape = getattr(first, "shape", None)
    if shape:
        return range(shape[0])
    return x if hasattr(x, "batch_sampler") else None  # a DataLoader


def _kept_rows(count: int, validation_split: float) -> int:
    return math.floor(count * (1.0 - validation_split))


def _held_out(run: TrainerRun, call: dict[str, Any]) -> int:
    data = call.get("validation_data")
    if data is not None:
        rows = _rows(data[0] if isinstance(data, tuple | list) else data)
    elif call.get("validation_split") and (rows := _rows(call.get("x"))) is not None:
        rows = rows[_kept_rows(len(rows), call["validation_split"]) :]
    elif run.tests:
        rows = None
    else:
        return 0
    return run.count("held_out", None if call.get("validation_steps") else rows)


def _test(run: TrainerRun, model: Any, call: dict[str, Any], held_out: int) -> Any:
    while True:
        _validate(run, model, call, held_out)
        if not run.next_test():
            return keras.callbacks.History()


def _validate(run: TrainerRun, model: Any, call: dict[str, Any], held_out: int) -> None:
    """Evaluates the task's model on the held-out data in the ``call`` of `fit`, and reports the metrics."""
    data = call.get("validation_data")
    if data is None:
        arrays = (call["x"], call.get("y"), call.get("sample_weight"))
        data = keras.tree.map_structure(lambda array: None if array is None else array[-held_out:], arrays)
    x, y, weights = keras.utils.unpack_x_y_sample_weight(data)
    size = call.get("validation_batch_size") or call.get("batch_size")
    steps = call.get("validation_steps")
    values = model.evaluate(x, y, size, 0, weights, steps, [KerasTest(run, held_out)], return_dict=True)
    _pooled(run, model, held_out, values)


def _pooled(run: TrainerRun, model: Any, held_out: int, values: dict[str, Any]) -> dict[str, float]:
    means, remarks = without_counts(values, model)
    for remark in remarks:
        run.remark(*remark)
    return run.pooled(held_out, {f"val_{name}": value for name, value in means.items()})


class KerasWeights(Weights):
    """Under JAX, a training holds the values elsewhere. Reading ``callback.model`` puts them into the variables."""

    def __init__(self, callback: Any) -> None:
        self._callback = callback
        self._variables = weights_by_name(callback.model)
        if not (callback.model.built and self._variables):
            raise ScriptError("the model has no weights yet; begin it with keras.Input, or call `build` before `fit`")
        adapted = next(_adapted(callback.model), None)
        if adapted:
            raise ScriptError(
                f"{adapted!r} is adapted to each silo's own data, so they would train different models; give the "
                "Normalization layer its mean and variance, as from spec.prepare"
            )
        shapes = {name: tuple(variable.shape) for name, variable in self._variables.items()}
        untrained = [name for name, variable in self._variables.items() if not variable.trainable]
        self.description = ModelDescription(shapes, [[name] for name in shapes], untrained)

    def _get(self, names: Collection[str]) -> Named:
        self._callback.model  # noqa: B018
        return ((name, _sent(self._variables[name])) for name in names)

    def _set(self, arrays: Named) -> None:
        self._callback.model  # noqa: B018
        for name, array in arrays:
            self._variables[name].assign(array.copy())  # a backend may keep the array itself


def _adapted(layer: Any) -> Iterator[str]:
    """Yields the names of the Normalization layers that take their statistics from `adapt`."""
    if isinstance(layer, keras.layers.Normalization) and layer.weights:
        yield layer.name
    for inner in getattr(layer, "layers", ()):
        yield from _adapted(inner)


def _sent(variable: Any) -> Any:
    value = keras.ops.cast(variable, "float32") if variable.dtype == "bfloat16" else variable
    return np.asarray(keras.ops.convert_to_numpy(value))


class KerasTest(keras.callbacks.Callback):  # type: ignore[misc]
    """The callback of one `evaluate` outside an epoch. Before that of a test silo, the model may not be built."""

    def __init__(self, run: TrainerRun, held_out: int) -> None:
        super().__init__()
        self._run = run
        self._held_out = held_out

    def on_test_begin(self, logs: Any = None) -> None:
        if not self._run.started:
            self._run.start(KerasWeights(self), self._held_out)
        self._run.begin_test()


class KerasRounds(keras.callbacks.Callback):  # type: ignore[misc]
    """The first of the callbacks, so that the others see the global model and the pooled metrics."""

    def __init__(
        self, run: TrainerRun, examples: int, held_out: int, others: list[Any], validate: Callable[[], None]
    ) -> None:
        super().__init__()
        self._run = run
        self._validate = validate
        self._examples = examples
        self._held_out = held_out
        self._deciding = [callback for callback in others if isinstance(callback, DECIDING)]
        self._is_cut = False

    def on_train_begin(self, logs: Any = None) -> None:
        if not self.model.optimizer.built:
            self.model.optimizer.build(self.model.trainable_variables)
        for holder in (self.model.optimizer, *self._deciding):
            for setting in (name for name in CLOSING if getattr(holder, name, False)):
                self._run.closes_by = setting
        monitored = [callback.monitor for callback in self._deciding if getattr(callback, "save_best_only", True)]
        self._run.start(KerasWeights(self), self._examples, monitored, keep=[self])

    def on_epoch_begin(self, epoch: int, logs: Any = None) -> None:
        def save(path: Path) -> None:
            path.write_text(str(epoch))

        if self._held_out and self._run.begin_initial_validation():
            self._validate()
        self._run.begin_round(math.ceil((self.params["steps"] or 0) / self.model.steps_per_execution), save)

    def on_train_batch_end(self, batch: int, logs: Any = None) -> None:
        if self._run.step():
            self.model.stop_training = True
            self._is_cut = True

    def on_test_begin(self, logs: Any = None) -> None:
        if self._is_cut:
            self.model.stop_training = False
            self._is_cut = False
        self._run.end_round()

    def on_test_batch_begin(self, batch: int, logs: Any = None) -> None:
        if batch == 0:
            self._run.check_validated_weights()

    def on_epoch_end(self, epoch: int, logs: Any = None) -> None:
        self.on_test_begin()
        values = {key.removeprefix("val_"): value for key, value in logs.items() if key.startswith("val_")}
        if values:
            logs.update(_pooled(self._run, self.model, self._held_out, values))
        self.model.stop_training |= self._run.is_over

    def _variables(self) -> list[Any]:
        return [*self.model.variables, *self.model.optimizer.variables]

    def state_dict(self) -> dict[str, Any]:
        counted = [{name: vars(one)[name] for name in COUNTED if name in vars(one)} for one in self._deciding]
        return {"variables": [_sent(variable) for variable in self._variables()], "callbacks": counted}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        for variable, value in zip(self._variables(), state["variables"], strict=True):
            variable.assign(value)
        for callback, counted in zip(self._deciding, state["callbacks"], strict=True):
            vars(callback).update(counted)
