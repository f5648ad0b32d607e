"""Decides whether a model is the best one so far, if ``spec.model.keep`` asks for that."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from umbel.job import FederatedJob
from umbel.rounds.actions import Comparison


def better(
    job: FederatedJob, values: Mapping[str, float], best: Mapping[str, Any], silos: Comparison = "Same"
) -> dict[str, Any]:
    """Returns the metric and its value if a model with these values is better than ``best``; otherwise {}.

    ``silos``: how those behind the values relate to those behind ``best``. Only values over the same ones are compared.
    """
    keep = job.spec.model.keep
    metric = next(
        (declared for declared in job.spec.metrics if keep is not None and declared.name == keep.metric), None
    )
    if metric is None or metric.name not in values:
        return {}
    value = values[metric.name]
    if best and silos == "Other":
        return {}
    if best and silos == "Same" and metric.direction * (value - best["value"]) <= 0:
        return {}
    return {"metric": metric.name, "value": value}
