"""Reads the metrics in an evaluation's report."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterable

from umbel.sdk.pooled import Pooled
from umbel.wire import umbel_pb2 as pb


def metrics_of(report: pb.Evaluation, declared: Iterable[str]) -> dict[str, float]:
    """Returns the metrics of a report. Values that no data could have produced count as NaN."""
    metrics = dict(report.metrics) | dict.fromkeys(report.pooled, math.nan)
    for name in (name for name in declared if name in report.pooled):
        cells = report.pooled[name]
        with contextlib.suppress(ValueError):
            metrics[name] = Pooled.of(cells.kind, dict(zip(cells.keys, cells.values, strict=True)))
    return metrics
