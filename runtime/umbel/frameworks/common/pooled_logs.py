"""Captures the `umbel.metrics` results that are passed to Lightning's `log`, which would reduce them to floats.

Such a result (`Pooled`) also carries the counts and sums that are needed to compute the metric over all silos' data.
"""

import contextlib
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

from umbel.common.contracts.failure_codes import ACCURACY_IS_MACRO_AVERAGE
from umbel.metrics import Totals
from umbel.sdk.pooled import Pooled
from umbel.sdk.reported_metrics import Remark


class _MacroAccuracy(float):
    """Stands among the captured values for an accuracy of torchmetrics that is a mean over classes."""


def _is_macro_accuracy(value: Any) -> bool:
    module = sys.modules.get("torchmetrics.classification")
    return module is not None and isinstance(value, module.MulticlassAccuracy) and value.average == "macro"


class _MacroResults:
    """Remembers the tensors that macro accuracies return, since a script may log those in place of the objects."""

    def __init__(self) -> None:
        self._by_id: WeakValueDictionary[int, Any] = WeakValueDictionary()

    def __contains__(self, value: Any) -> bool:
        return id(value) in self._by_id

    def watch(self, owner: Any, restore: contextlib.ExitStack) -> None:
        """Wraps `compute` of the owner's macro accuracies. Calling a metric calls that too."""
        for metric in filter(_is_macro_accuracy, owner.modules() if hasattr(owner, "modules") else ()):
            restore.callback(setattr, metric, "compute", metric.compute)
            metric.compute = partial(self._compute, metric.compute)

    def _compute(self, compute: Callable[[], Any]) -> Any:
        result = compute()
        self._by_id[id(result)] = result
        return result


class _RecordingLog:
    """Wraps one object's `log` method, and records the `Pooled` values passed to it."""

    def __init__(self, log: Any, captured: dict[str, list[float]], macro_results: _MacroResults) -> None:
        self._log = log
        self._captured = captured
        self._macro_results = macro_results

    def __call__(self, name: str, value: Any, *args: Any, **kwargs: Any) -> None:
        if isinstance(value, Pooled):
            self._captured.setdefault(name, []).append(value)
        elif _is_macro_accuracy(value) or value in self._macro_results:
            self._captured[name] = [_MacroAccuracy()]
        self._log(name, value, *args, **kwargs)

    def __reduce__(self) -> Any:
        """Pickles as the original method, so that a module copied or saved during validation has no wrapper."""
        return self._log.__reduce__()


@contextlib.contextmanager
def capture_pooled_metrics(*owners: Any) -> Iterator[dict[str, list[float]]]:
    """Yields a dict that collects the pooled metrics which these modules or callbacks log, by name.

    Each name has one list entry per call of `log`. The values of different batches are not combined.
    """
    captured: dict[str, list[float]] = {}
    macro_results = _MacroResults()
    with contextlib.ExitStack() as restore:
        for owner in owners:
            if "log" in vars(owner):  # Lightning assigns the module's method to each callback
                restore.callback(setattr, owner, "log", owner.log)
            else:
                restore.callback(delattr, owner, "log")
            owner.log = _RecordingLog(owner.log, captured, macro_results)
            macro_results.watch(owner, restore)
        yield captured


def add_up_pooled(parts: Mapping[str, list[float]]) -> tuple[dict[str, float], list[Remark]]:
    """Adds up the results of `umbel.metrics` for the batches or ranks of one validation.

    Returns:
        The sums by name, and a remark for each metric whose results cannot be added.
    """
    refused = sorted(name for name, values in parts.items() if any(isinstance(one, _MacroAccuracy) for one in values))
    remarks = [Remark(f"{name} macro", name, ACCURACY_IS_MACRO_AVERAGE, metric=name) for name in refused]
    sums = {name: values[0] for name, values in parts.items() if len(values) == 1 and name not in refused}
    for name in sorted(parts.keys() - {*sums, *refused}):
        totals = Totals()
        try:
            for value in parts[name]:
                totals.add({name: value})
            sums |= totals.result()
        except ValueError as error:
            remarks.append(Remark(f"{name} not pooled", f"{name} counts as a plain number: {error}"))
    return sums, remarks
