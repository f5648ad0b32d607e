"""Gives each epoch of Keras' `fit` the order of rows that it has in a plain run.

Since 3.16, Keras seeds the shuffle of arrays with the number of passes that this call of `fit` has finished. After a
restart, and after an epoch that a deadline has cut short, it would repeat an earlier order. A slow silo would then
train on the same first rows in every round. Keras has no public way to reach that number.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import keras
from keras.src.trainers import data_adapters

PASSES = "_epoch"  # the attribute of the adapter for arrays


class KerasOrder(keras.callbacks.Callback):  # type: ignore[misc]
    """Sets the number of passes before each epoch.

    Args:
        call: The script's own arguments of `fit`.
    """

    def __init__(self, call: dict[str, Any]) -> None:
        super().__init__()
        self._initial_epoch = call.get("initial_epoch", 0)
        self._epochs_are_passes = call.get("steps_per_epoch") is None
        self._adapter: Any = None
        self._passes_at_start: int | None = None

    @contextmanager
    def finding_adapter(self) -> Iterator[None]:
        """Call `fit` in this block. The first adapter that it makes has the training data."""
        make = data_adapters.get_data_adapter

        def make_and_keep(*args: Any, **kwargs: Any) -> Any:
            data_adapters.get_data_adapter = make
            self._adapter = make(*args, **kwargs)
            return self._adapter

        data_adapters.get_data_adapter = make_and_keep
        try:
            yield
        finally:
            data_adapters.get_data_adapter = make

    def on_epoch_begin(self, epoch: int, logs: Any = None) -> None:
        if not hasattr(self._adapter, PASSES):  # a dataset or a loader has its own order
            return
        if self._passes_at_start is None:
            self._passes_at_start = getattr(self._adapter, PASSES)
        elif not self._epochs_are_passes:  # the pass goes on where the last epoch has stopped
            return
        setattr(self._adapter, PASSES, self._passes_at_start + epoch - self._initial_epoch)
