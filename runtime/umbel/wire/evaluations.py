"""Reads the metrics in an evaluation's report."""

import contextlib
import math
from collections.abc import Iterable

from umbel.common.contracts.subgroup_levels import MAX_LEVELS, MAX_VARIABLES
from umbel.sdk.pooled import TOO_LARGE, Pooled
from umbel.wire import umbel_pb2 as pb


def metrics_of(report: pb.Evaluation, declared: Iterable[str]) -> dict[str, float]:
    """Returns the metrics of a report. Values that no data could have produced count as NaN."""
    metrics = dict(report.metrics) | dict.fromkeys(report.pooled, math.nan)
    for name in (name for name in declared if name in report.pooled):
        with contextlib.suppress(ValueError):
            metrics[name] = _read_metric(report.pooled[name])
    return metrics


def _read_metric(cells: pb.Cells) -> Pooled:
    if cells.kind == TOO_LARGE:
        return Pooled.empty(TOO_LARGE)
    metric = _read_cells(cells.kind, cells)
    subgroups: dict[str, dict[str, Pooled]] = {}
    for subgroup in cells.subgroups[: MAX_LEVELS + MAX_VARIABLES]:
        part = _read_cells(cells.kind, subgroup.cells)
        part.rows = subgroup.num_examples
        subgroups.setdefault(subgroup.variable, {})[subgroup.level] = part
    metric.subgroups = subgroups
    return metric


def _read_cells(kind: str, cells: pb.Cells) -> Pooled:
    deviations = cells.squared_deviations if cells.HasField("squared_deviations") else None
    return Pooled.of(kind, dict(zip(cells.keys, cells.values, strict=True)), deviations=deviations)
