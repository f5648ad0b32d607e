"""Leaves out those of Keras' metrics that are counts. The server takes a weighted mean of each metric, and the mean of
the silos' false negatives is meaningless."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import keras
import numpy as np

from umbel.sdk.reported_metrics import Remark

COUNTS = (
    keras.metrics.TruePositives,
    keras.metrics.TrueNegatives,
    keras.metrics.FalsePositives,
    keras.metrics.FalseNegatives,
    keras.metrics.Sum,
)
REMEDY = "divide it by the number of examples, or report umbel.metrics.recall or precision"


def without_counts(values: Mapping[str, Any], model: Any) -> tuple[dict[str, Any], tuple[Remark, ...]]:
    """Returns the values that are not among the model's counts, and a notice for each of the others."""
    metrics: list[Any] = []
    for metric in getattr(model, "metrics", ()):
        metrics.extend(getattr(metric, "metrics", [metric]))  # those given to `compile` are inside one container
    # The value is compared too, since the script may have turned the count into a rate under the same name.
    counts = [
        metric.name
        for metric in metrics
        if isinstance(metric, COUNTS)
        and metric.name in values
        and np.array_equal(values[metric.name], keras.ops.convert_to_numpy(metric.result()))
    ]
    remarks = (
        Remark(f"count {name}", f"{name} is a count, and is not sent, since metrics are averaged; {REMEDY}")
        for name in counts
    )
    return {name: value for name, value in values.items() if name not in counts}, tuple(remarks)
