"""The callback through which a Keras script reports results of `umbel.metrics`."""

from collections.abc import Callable, Mapping
from typing import Any

import keras


class ComputeMetrics(keras.callbacks.Callback):  # type: ignore[misc]
    """A callback that adds metrics to each validation of ``fit``, as ``val_NAME``.

    With `umbel.script.attach`, results of `umbel.metrics` are pooled over the silos before other callbacks see them.
    List it before the callbacks that monitor these metrics, so that the script also works outside a job.

    Args:
        function: Gets the model, and returns its metrics on the validation data by name, without ``val_``.

    Example:
        >>> import keras
        >>> x, y = np.array([[0.0], [1.0]]), np.array([0, 1])
        >>> model = keras.Sequential([keras.Input((1,)), keras.layers.Dense(1, kernel_initializer="ones")])
        >>> model.compile("sgd", "mse")
        >>> with_auc = umbel.keras.ComputeMetrics(lambda model: {"auc": umbel.metrics.auc(y, model(x)[:, 0])})
        >>> model.fit(x, y, validation_data=(x, y), callbacks=[with_auc], verbose=0).history["val_auc"]
        [1.0]
    """

    def __init__(self, function: Callable[[Any], Mapping[str, float]]) -> None:
        super().__init__()
        self.function = function

    def on_epoch_end(self, epoch: int, logs: Any = None) -> None:
        """Adds the metrics to the logs of an epoch that had a validation.

        Args:
            epoch: The number of the epoch.
            logs: Its metrics so far.
        """
        if any(key.startswith("val_") for key in logs):
            logs.update({f"val_{name}": value for name, value in self.function(self.model).items()})
