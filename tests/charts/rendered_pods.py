"""Finds the pods among the objects that a chart renders."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from umbel_cluster import charts

from .sample_values import EVERYTHING

Object = dict[str, Any]
POD_COUNTS = {charts.HUB: 4, charts.SILO: 3}  # the program, the test, the hook, and the hub's backup


def pod_of(obj: Object) -> Object | None:
    """Returns the pod or the pod template of an object, if it has one."""
    if obj["kind"] == "CronJob":
        return obj["spec"]["jobTemplate"]["spec"]["template"]
    if obj["kind"] in ("Deployment", "Job"):
        return obj["spec"]["template"]
    return obj if obj["kind"] == "Pod" else None


def pods(chart: Path, *args: str) -> Iterator[Object]:
    """The spec of every pod, those of hooks and tests too."""
    for obj in charts.rendered(chart, *EVERYTHING[chart], *args):
        if pod := pod_of(obj):
            yield pod["spec"]
