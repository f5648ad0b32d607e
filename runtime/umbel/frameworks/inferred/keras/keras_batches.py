"""Looks after the batches that Keras' `fit` reads: where they begin in each round, and how they end."""

import contextlib
import functools
import itertools
import math
from collections.abc import Callable, Iterator, Mapping
from types import GeneratorType
from typing import Any

import keras

from umbel.sdk.batches import Batches, unwrapped
from umbel.sdk.loaders import BatchWindow, length_of, may_be_ordered
from umbel.sdk.step_counter import SAME_ROWS

DEFAULT_BATCH_SIZE = 32  # of `fit`
# From 3.16 on, shuffle=True is seeded by a count of epochs that begins again in each `fit`.
SHUFFLES_ALIKE = tuple(map(int, keras.__version__.split(".")[:2])) >= (3, 16)
FIRST_BATCHES = SAME_ROWS._replace(
    text=(
        "with steps_per_epoch, each round begins at the first batch, so later rows may never be trained on; unless "
        "these steps cover the data or your own code shuffles it in each round, remove steps_per_epoch, or loop over "
        "the batches and write federate(…, steps=…)"
    )
)


def may_repeat_rows(arguments: Mapping[str, Any]) -> bool:
    """Whether a `fit` with these arguments may end within ordered data, where one long `fit` would go on."""
    steps = arguments.get("steps_per_epoch")
    if not steps:
        return False
    inputs: Any = arguments.get("x")
    arrays = [part for part in keras.tree.flatten(unwrapped(inputs)) if _has_rows(part)]
    if arrays:
        rows = int(arrays[0].shape[0] * (1 - (arguments.get("validation_split") or 0)))
        length: int | None = math.ceil(rows / (arguments.get("batch_size") or DEFAULT_BATCH_SIZE))
        ordered = SHUFFLES_ALIKE or arguments.get("shuffle", True) in (False, None, "batch")
    else:
        length = length_of(inputs)
        ordered = may_be_ordered(inputs)
    epochs = arguments.get("epochs", 1) - arguments.get("initial_epoch", 0)
    return ordered and (not length or epochs % math.ceil(length / steps) > 0)


def _has_rows(value: Any) -> bool:
    return hasattr(value, "__array__") and len(getattr(value, "shape", ())) > 0


def show_all_steps(batches: Any) -> None:
    """Makes a tf.data.Dataset report the round's step count as its cardinality, if that count is larger.

    Keras ends ``fit`` at the cardinality, but a round's ``steps`` may take more than one pass.
    """
    if type(batches) is Batches and isinstance(batches._source, BatchWindow):
        cardinality = getattr(batches, "cardinality", None)
        steps = len(batches._source)
        if callable(cardinality) and 0 < int(cardinality()) < steps:
            vars(batches)["cardinality"] = lambda: keras.ops.convert_to_tensor(steps)


@contextlib.contextmanager
def ending_early() -> Iterator[None]:
    """Lets `fit` and `evaluate` see the end of an epoch that is cut short, or whose length is unknown.

    On TensorFlow, they recognize only the end of TensorFlow's own iterators, and fail at that of Umbel's generator.
    """
    with contextlib.ExitStack() as undo:
        for name in ("train_function", "test_function") if keras.backend.backend() == "tensorflow" else ():
            setattr(keras.Model, f"make_{name}", _making(name))
            undo.callback(delattr, keras.Model, f"make_{name}")  # the original is inherited
        yield


def _making(name: str) -> Callable[..., Any]:
    original = getattr(keras.Model, f"make_{name}")

    def make(model: Any, *arguments: Any, **named: Any) -> Any:
        returned = original(model, *arguments, **named)
        function = getattr(model, name)
        if getattr(function, "func", None) is not _step:
            setattr(model, name, functools.partial(_step, function))
        return returned

    return make


def _step(function: Callable[[Any], Any], batches: Any) -> Any:
    """Calls a Keras step function, after checking that a generator has another batch.

    Raises:
        StopIteration: No batch is left. Keras catches this.
    """
    return function(itertools.chain([next(batches)], batches) if isinstance(batches, GeneratorType) else batches)
