"""Finds the metrics that a Flower app's own function does not average, such as the largest ``epsilon``.

Umbel's server releases only means, and a mean under the name of a maximum or a sum would be a wrong number. So the
app's function is given two made-up replies, and a metric for which it returns their maximum, minimum or sum is not
sent.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from umbel.flower.library import flwr
from umbel.flower.messages import EVALUATE, LOSS, TRAIN
from umbel.flower.plan import Plan

FUNCTIONS = {  # the strategy's attribute in the message API, and in the legacy one
    TRAIN: ("train_metrics_aggr_fn", "fit_metrics_aggregation_fn"),
    EVALUATE: ("evaluate_metrics_aggr_fn", "evaluate_metrics_aggregation_fn"),
}
WEIGHTS, VALUES = (30, 70), (0.2718, 0.6931)  # of the two replies
RESULTS = {"maximum": max(VALUES), "minimum": min(VALUES), "sum": sum(VALUES)}


def not_averaged(plan: Plan, kind: str, metrics: Mapping[str, float]) -> dict[str, str]:
    """Returns a sentence for each of a reply's metrics that has to be left out, by name."""
    attribute = FUNCTIONS[kind][plan.style.legacy]
    function = getattr(plan.strategy, attribute, None)
    if function is None or getattr(function, "__module__", "").startswith("flwr."):
        return {}
    given = {**metrics, LOSS[kind]: metrics["loss"]} if "loss" in metrics else metrics
    found = {}
    for name in sorted(metrics.keys() - {"loss"}):
        result = _aggregated(plan, function, given, name)
        for word in (word for word, value in RESULTS.items() if math.isclose(result, value, rel_tol=1e-6)):
            found[name] = f"{name} is left out: the app's {attribute} takes its {word}, and Umbel releases only means"
    return found


def _aggregated(plan: Plan, function: Any, metrics: Mapping[str, float], name: str) -> float:
    """Returns what the function makes of one metric, in two replies that differ only in it. NaN if it has no result."""
    replies = [(weight, {**metrics, name: value}) for weight, value in zip(WEIGHTS, VALUES, strict=True)]
    try:
        if plan.style.legacy:
            return float(function(replies)[name])
        app, key = flwr().app, plan.style.weight_key
        records = [app.RecordDict({"metrics": app.MetricRecord({**values, key: size})}) for size, values in replies]
        return float(function(records, key)[name])
    except Exception:  # the app's function may raise anything, and need not return every metric
        return math.nan
