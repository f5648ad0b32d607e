"""Decides which metrics may be plain numbers.

The server averages a plain number over the silos. That gives the value on the pooled data only for a mean over
examples, and a number does not show whether it is one. So its name or the job has to say so.

A job's only test silo is averaged with nothing, so it may report other plain numbers too. But a plain number has no
counts by which the server could withhold it for a rare class. So the usual metrics of classes have to be pooled even
there.
"""

import math
import re
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

from umbel.sdk.pooled import Pooled

if TYPE_CHECKING:  # a client starts without pydantic
    from umbel.job import FederatedJob

METRIC_OF_CLASSES = re.compile(
    r"(?<![a-z])(auc|(roc|pr)auc|aucroc|auroc|auprc?|precision|recall|sens(itivity)?|spec(ificity)?|[pn]pv|[tf][pn]r|f1"
    r"|f1score|dice|m?iou|jaccard|concordance|c_?index|aucpr|balanced_?acc(uracy)?|mcc|dsc)(?![a-z])",
    re.IGNORECASE,
)
CAMEL_HUMP = re.compile(r"(?<=[a-z])(?=[A-Z])")


def find_lone_test_silo(job: FederatedJob) -> str | None:
    """Returns the job's only test silo, if it has exactly one. That silo's numbers are averaged with nothing."""
    test_silos = job.spec.test_silos
    return min(test_silos) if len(test_silos) == 1 else None


def list_pooled_only(job: FederatedJob) -> list[str]:
    """Returns the job's metrics that have to come from `umbel.metrics`."""
    return [metric.name for metric in job.spec.metrics if not metric.is_mean]


def select_metrics_of_classes(names: Collection[str]) -> list[str]:
    """Returns the names, such as ``val_auc``, that even a job's only test silo has to take from `umbel.metrics`."""
    return [name for name in names if any(map(METRIC_OF_CLASSES.search, (name, CAMEL_HUMP.sub("_", name))))]


def find_plain(metrics: Mapping[str, float], pooled_only: Collection[str]) -> list[str]:
    """Returns the names in ``pooled_only`` whose value is a plain number. A NaN stands for no value, and is allowed."""
    return [
        name
        for name in pooled_only
        if name in metrics and not (isinstance(metrics[name], Pooled) or math.isnan(metrics[name]))
    ]
