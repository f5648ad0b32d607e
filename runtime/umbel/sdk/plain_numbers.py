"""Decides which metrics may be plain numbers.

The server averages a plain number over the silos. That gives the value on the pooled data only for a mean over
examples, and a number does not show whether it is one. So its name or the job has to say so.
"""

import math
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

from umbel.sdk.pooled import Pooled

if TYPE_CHECKING:  # a client starts without pydantic
    from umbel.job import FederatedJob


def find_lone_test_silo(job: FederatedJob) -> str | None:
    """Returns the job's only test silo, if it has exactly one. That silo's numbers are averaged with nothing."""
    test_silos = job.spec.test_silos
    return min(test_silos) if len(test_silos) == 1 else None


def list_pooled_only(job: FederatedJob, silo: str = "") -> list[str]:
    """Returns the job's metrics that have to come from `umbel.metrics`, in this silo or by default."""
    if silo == find_lone_test_silo(job):
        return []
    return [metric.name for metric in job.spec.metrics if not metric.is_mean]


def find_plain(metrics: Mapping[str, float], pooled_only: Collection[str]) -> list[str]:
    """Returns the names in ``pooled_only`` whose value is a plain number. A NaN stands for no value, and is allowed."""
    return [
        name
        for name in pooled_only
        if name in metrics and not (isinstance(metrics[name], Pooled) or math.isnan(metrics[name]))
    ]
