"""Decides whether a model is the best one so far, if ``spec.model.keep`` asks for that."""

from collections.abc import Mapping
from typing import Any

from umbel.job import FederatedJob
from umbel.rounds.actions import Comparison


def describe_if_best(
    job: FederatedJob, values: Mapping[str, float], best: Mapping[str, Any], silos: Comparison = "Same"
) -> dict[str, Any]:
    """Returns the metric and its value if a model with these values is better than ``best``; otherwise {}.

    ``silos`` says how the silos that have measured ``values`` relate to those that have measured ``best``. A mean over
    other silos never wins, and one over a wider set always does; see `umbel.rounds.silo_set`.
    """
    keep = job.spec.model.keep
    if keep is None:
        return {}
    metric = next((declared for declared in job.spec.metrics if declared.name == keep.metric), None)
    if metric is None or metric.name not in values:
        return {}
    value = values[metric.name]
    if best and silos == "Other":
        return {}
    if best and silos == "Same" and metric.direction * (value - best["value"]) <= 0:
        return {}
    return {"metric": metric.name, "value": value}
