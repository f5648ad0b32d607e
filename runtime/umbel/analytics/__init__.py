"""Federated analytics: computes statistics and fits models on tabular data from sums over the silos.

`app` and `program` run the steps of ``spec.analysis``. Both are imported lazily, because they need the extra `tables`,
and `report` does not. Start with `driver`.
"""

import importlib
from typing import Any


def __getattr__(name: str) -> Any:
    if name not in ("app", "program"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module("umbel.analytics.driver"), name)
