"""Evaluates a model so that one example has a bounded effect on the metrics, whatever `evaluate` computes.

`evaluate` gets one example at a time, in the form of the held-out data. Umbel turns each result into counts with a
total weight of at most 1, and adds these up. The batch has the example twice, because many scripts fail on one row.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

import numpy as np

from umbel.privacy import counts
from umbel.privacy.counts import ACCURACY
from umbel.sdk import pooled
from umbel.sdk.adapters.by_example import copies
from umbel.sdk.adapters.by_example.copies import Example
from umbel.sdk.adapters.examples import Loader
from umbel.sdk.adapters.returned import by_name
from umbel.sdk.adapters.torch_dp import refusals
from umbel.sdk.adapters.torch_dp.refusals import refusal
from umbel.sdk.bounded_counts import BoundedCounts
from umbel.sdk.pooled import Pooled
from umbel.sdk.reported_metrics import NotANumber, Remark, WithRemarks, as_float, with_declared_names

_LOWEST, *_EDGES, _HIGHEST = pooled.bins_of(np.array([0, *counts.EDGES, 1]))
ROUNDING = 1e-3  # allows for a small number that a script adds to its divisor
COPIES = 2
SAME_ACCURACY = 0.01  # allows for a mean of batches, of which the last is smaller
ONE_AT_A_TIME = (
    "under differential privacy `evaluate` gets one held-out example at a time, so all its labels are the same; leave "
    "out metrics that need several classes, and give Keras its held-out data as arrays"
)

Evaluate = Callable[[Loader], Any]


class CountedMetrics(WithRemarks):
    """A dict of metrics by name that also holds the number of evaluated ``examples``. The noise is divided by it."""

    def __init__(self, metrics: Mapping[str, Any], examples: int) -> None:
        super().__init__(metrics)
        self.examples = examples


def by_example(
    evaluate: Evaluate, held_out: Loader, wanted: Collection[str], persons: Callable[[Any], Any] | None = None
) -> Mapping[str, float]:
    """Returns the metrics that Umbel can count, with the same weight for each example or person. The others are those
    of the last example, and are there only to tell the silo's people that they are not released.

    ``wanted``: the metrics that the job releases. Raises Unsupported.
    """
    totals: dict[str, Any] = {}
    units, checked, returned = 0, False, {}
    rows, right = 0, 0.0
    for unit in _units_of(held_out, persons):
        units += 1
        for example in unit:
            returned = _metrics(evaluate, example(COPIES))
            for name, own in _counts(returned, wanted):
                totals[name] = totals.get(name, 0) + own / len(unit)
            rows, right = rows + 1, right + (_accuracy(returned) or 0)
            if not checked and 0 < (share := _accuracy(returned) or 0) < 1 - ROUNDING:
                checked = True
                _check_share(evaluate, example, share)
    found = {
        name: total / units if name == ACCURACY else BoundedCounts.from_shares(name, total / units)
        for name, total in totals.items()
    }
    if not found:
        return returned
    means = CountedMetrics({**returned, **found}, units)
    if ACCURACY in found and ACCURACY in wanted:
        means.remarks = _other_accuracy(evaluate, held_out, right / rows)
    return means


def _other_accuracy(evaluate: Evaluate, held_out: Loader, mean: float) -> tuple[Remark, ...]:
    """Returns a remark if the accuracy of all held-out data is not the ``mean`` of its examples' accuracies. The counts
    are complete by now, and this call cannot fail, so what the silo sends does not depend on it."""
    try:
        whole = as_float(_metrics(evaluate, held_out)[ACCURACY])
    except Exception:
        return ()
    if math.isnan(whole) or abs(whole - mean) <= SAME_ACCURACY:
        return ()
    text = (
        f"accuracy is {whole:.3g} on all held-out data, but {mean:.3g} as a mean over single examples, which is what "
        "differential privacy releases; return the share of right answers, and in place of a balanced accuracy "
        "`umbel.metrics.recall` of one class"
    )
    return (Remark("accuracy is no mean", text),)


def _metrics(evaluate: Evaluate, batches: Loader) -> Any:
    try:
        returned = evaluate(batches)
    except ValueError as error:
        error.add_note(ONE_AT_A_TIME)
        raise
    return with_declared_names(by_name(returned), counts.SIZES, "evaluate")


def _counts(metrics: Any, wanted: Collection[str]) -> Iterator[tuple[str, Any]]:
    """Yields what one example adds to the counts of each metric. An example with several labels, such as an image with
    one for each pixel, divides its weight of 1 among them."""
    if (accuracy := _accuracy(metrics)) is not None:
        yield ACCURACY, accuracy
    for name, value in metrics.items() if isinstance(metrics, Mapping) else ():
        if name not in wanted or not isinstance(value, Pooled) or not value.cells:
            continue
        kind, _, label = value.kind.partition(":")
        keys, weights = np.array(list(value.cells)), np.abs(np.array(list(value.cells.values()), np.float64))
        if name == value.kind == counts.AUC:
            places = _bins(keys >> 1) + counts.BINS * (keys & 1)
            yield name, np.bincount(places, weights, 2 * counts.BINS) / weights.sum()
        elif name == kind and name in (counts.PRECISION, counts.RECALL) and label.isdigit():
            actual, predicted = (classes == int(label) for classes in np.divmod(keys, pooled.CLASSES))
            missed = (actual if name == counts.RECALL else predicted) & (actual != predicted)
            yield name, np.array([weights[actual & predicted].sum(), weights[missed].sum()]) / weights.sum()


def _bins(fine: Any) -> Any:
    """Returns the bins of the noised counts for those of `umbel.metrics.auc`. Raises Unsupported."""
    if fine.min() < _LOWEST or fine.max() > _HIGHEST:
        raise refusal(refusals.NO_PROBABILITY)
    return np.searchsorted(_EDGES, fine, side="right")


def _accuracy(metrics: Any) -> float | None:
    """Returns the accuracy within its range, with 0 for NaN; None if there is none."""
    try:
        value = as_float(metrics.get(ACCURACY) if callable(getattr(metrics, "items", None)) else None)
    except NotANumber:
        return None
    return 0.0 if math.isnan(value) else min(max(value, 0.0), 1.0)


def _check_share(evaluate: Evaluate, example: Example, share: float) -> None:
    """An example can be partly right, as a sentence or an image with a label for each pixel is. But such a value also
    comes from a script that divides by the size of its whole dataset, or that reads data of its own."""
    more = _accuracy(_metrics(evaluate, example(COPIES + 1)))
    if more is None or not math.isclose(more, share, rel_tol=0.1):
        raise refusal(refusals.NO_SHARE, "is not divided by the number of examples that it got")
    try:
        without = _accuracy(_metrics(evaluate, []))
    except Exception:  # a script that reads its batches may fail in any way without one
        return
    if without in (share, more):  # the second, if it keeps counting from call to call
        raise refusal(refusals.NO_SHARE, "does not come from these examples")


def _units_of(held_out: Loader, persons: Callable[[Any], Any] | None) -> Iterator[list[Example]]:
    """Yields the examples of each protected unit. A script for another framework may use torch's loaders too."""
    if "torch" not in sys.modules:
        return ([example] for example in copies.examples_of(held_out))
    from umbel.sdk.adapters.torch_dp.evaluation import held_out_units

    return held_out_units(held_out, persons)
