"""The order of rows in the epochs of a Keras script, against that of a plain `fit`."""

import os
from typing import Any

import numpy as np
import pytest

pytestmark = pytest.mark.frameworks


def first_rows(*, cut_short: bool = False, resumed_at: int = 0, ordered: bool = True) -> list[float]:
    """Returns the first row of each epoch. The model predicts 0, so the loss of a batch of one is its row."""
    os.environ.setdefault("KERAS_BACKEND", "jax")
    import keras

    from umbel.script.trainers.keras_order import KerasOrder

    model = keras.Sequential([keras.Input([1]), keras.layers.Dense(1)])
    model.compile(keras.optimizers.SGD(0.0), "mae")
    seen = []

    def watch(batch: int, logs: Any) -> None:
        if batch == 0:
            seen.append(round(logs["loss"]))
        model.stop_training = cut_short

    def go_on(*_: object) -> None:
        model.stop_training = False

    order = KerasOrder({})
    watcher = keras.callbacks.LambdaCallback(on_train_batch_end=watch, on_epoch_end=go_on)
    callbacks = [order, watcher] if ordered else [watcher]
    with order.finding_adapter():
        model.fit(np.zeros((50, 1)), np.arange(50.0), 1, 4, 0, callbacks, initial_epoch=resumed_at)
    return seen


def test_a_deadline_or_a_restart_repeats_no_order() -> None:
    plain = first_rows(ordered=False)
    assert len(set(plain)) > 2
    assert first_rows(cut_short=True) == plain
    assert first_rows(resumed_at=2) == plain[2:]
