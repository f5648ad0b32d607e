"""Finds the metrics that a Flower app averages, for the manifest of ``umbel new --from-flower``.

An app may aggregate metrics with a function of its own, and take the largest ``epsilon`` or a sum of counts. Such a
function is given two made-up replies.
"""

import math
from collections.abc import Mapping
from typing import Any

from umbel.frameworks.flower.library import flwr
from umbel.frameworks.flower.message_style import EVALUATE, LOSS, TRAIN
from umbel.frameworks.flower.plan import ServerAppPlan

FUNCTIONS = {  # the strategy's attribute in the message API, and in the legacy one
    TRAIN: ("train_metrics_aggr_fn", "fit_metrics_aggregation_fn"),
    EVALUATE: ("evaluate_metrics_aggr_fn", "evaluate_metrics_aggregation_fn"),
}
# The weights and values of the two replies. Their maximum, minimum, sum and weighted mean all differ.
WEIGHTS = (30, 70)
VALUES = (0.2718, 0.6931)
MEAN = sum(weight * value for weight, value in zip(WEIGHTS, VALUES, strict=True)) / sum(WEIGHTS)


def is_averaged(plan: ServerAppPlan, kind: str, metrics: Mapping[str, float], name: str) -> bool | None:
    """Returns whether the app takes the weighted mean of one of a reply's metrics, or None if it ignores them all."""
    message_api_attribute, legacy_attribute = FUNCTIONS[kind]
    function = getattr(plan.strategy, legacy_attribute if plan.style.legacy else message_api_attribute, None)
    if function is None:
        return None
    if getattr(function, "__module__", "").startswith("flwr."):
        return True
    # `parse_reply` has renamed the loss, and the function may look for it under the app's name.
    app_metrics = {**metrics, LOSS[kind]: metrics["loss"]} if "loss" in metrics else metrics
    return math.isclose(_try_aggregation(plan, function, app_metrics, name), MEAN, rel_tol=1e-6)


def _try_aggregation(plan: ServerAppPlan, function: Any, metrics: Mapping[str, float], name: str) -> float:
    """Returns what the function makes of one metric, in two replies that differ only in it. NaN if it has no result."""
    replies = [(weight, {**metrics, name: value}) for weight, value in zip(WEIGHTS, VALUES, strict=True)]
    try:
        if plan.style.legacy:
            return float(function(replies)[name])
        app = flwr().app
        key = plan.style.weight_key
        records = [app.RecordDict({"metrics": app.MetricRecord({**values, key: size})}) for size, values in replies]
        return float(function(records, key)[name])
    except Exception:  # the app's function may raise anything, and need not return every metric
        return math.nan
