"""Evaluates a model so that one example has a bounded effect on the metrics, whatever `evaluate` computes.

`evaluate` gets one example at a time, in the form of the held-out data. Umbel turns each result into counts with a
total weight of at most 1, and adds these up. The batch has the example twice, because many scripts fail on one row.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from typing import Any

import numpy as np
from torch.utils import data

from umbel.privacy import counts
from umbel.privacy.counts import ACCURACY
from umbel.sdk import pooled
from umbel.sdk.adapters.examples import Loader, size_of
from umbel.sdk.adapters.returned import by_name
from umbel.sdk.adapters.torch_dp import refusals
from umbel.sdk.adapters.torch_dp.batches import FEWEST_ROWS
from umbel.sdk.adapters.torch_dp.refusals import refusal
from umbel.sdk.adapters.torch_dp.units import Persons, units_of
from umbel.sdk.dp_sgd import BoundedCounts
from umbel.sdk.loaders import is_whole
from umbel.sdk.pooled import Pooled
from umbel.sdk.reported_metrics import NotANumber, as_float, with_declared_names

_LOWEST, *_EDGES, _HIGHEST = pooled.bins_of(np.array([0, *counts.EDGES, 1]))
ROUNDING = 1e-3  # allows for a small number that a script adds to its divisor

Example = Callable[[int], Loader]  # returns held-out data that consists of so many copies of one example
Evaluate = Callable[[Loader], Any]


class Means(dict[str, Any]):
    """Metrics by name, with the number of ``examples`` that were evaluated. The noise is divided by this number."""

    def __init__(self, metrics: Mapping[str, Any], examples: int) -> None:
        super().__init__(metrics)
        self.examples = examples


def by_example(
    evaluate: Evaluate, held_out: Loader, wanted: Collection[str], persons: Persons | None = None
) -> Mapping[str, float]:
    """Returns the metrics that Umbel can count, with the same weight for each example or person. The others are those
    of the last example, and are there only to tell the silo's people that they are not released.

    ``wanted``: the metrics that the job releases. Raises Unsupported.
    """
    totals: dict[str, Any] = {}
    units, checked, returned = 0, False, {}
    for unit in _units_of(held_out, persons):
        units += 1
        for example in unit:
            returned = _metrics(evaluate, example(FEWEST_ROWS))
            for name, own in _counts(returned, wanted):
                totals[name] = totals.get(name, 0) + own / len(unit)
            if not checked and 0 < (share := _accuracy(returned) or 0) < 1 - ROUNDING:
                checked = True
                _check_share(evaluate, example, share)
    found = {
        name: total / units if name == ACCURACY else BoundedCounts.from_shares(name, total / units)
        for name, total in totals.items()
    }
    return Means({**returned, **found}, units) if found else returned


def _metrics(evaluate: Evaluate, batches: Loader) -> Any:
    return with_declared_names(by_name(evaluate(batches)), counts.SIZES, "evaluate")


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
    more = _accuracy(_metrics(evaluate, example(FEWEST_ROWS + 1)))
    if more is None or not math.isclose(more, share, rel_tol=0.1):
        raise refusal(refusals.NO_SHARE, "is not divided by the number of examples that it got")
    try:
        without = _accuracy(_metrics(evaluate, []))
    except Exception:  # a script that reads its batches may fail in any way without one
        return
    if without in (share, more):  # the second, if it keeps counting from call to call
        raise refusal(refusals.NO_SHARE, "does not come from these examples")


def _units_of(held_out: Any, persons: Persons | None) -> Iterator[list[Example]]:
    if persons is None:
        yield from ([example] for example in _examples_of(held_out))
        return
    if not isinstance(held_out, data.DataLoader) or isinstance(held_out.dataset, data.IterableDataset):
        raise refusal(refusals.HELD_OUT, f"the persons of a {type(held_out).__name__}")
    for rows in units_of(held_out.dataset, _indices(held_out), persons):
        yield [partial(_loader_of, held_out, held_out.dataset[index]) for index in rows]


def _examples_of(held_out: Any) -> Iterator[Example]:
    if isinstance(held_out, data.DataLoader) and held_out.batch_sampler is not None:
        dataset = held_out.dataset
        streams = isinstance(dataset, data.IterableDataset)
        for item in dataset if streams else (dataset[index] for index in _indices(held_out)):
            yield partial(_loader_of, held_out, item)
    elif isinstance(held_out, data.Dataset) and not isinstance(held_out, data.IterableDataset):
        for index in range(len(held_out)):
            yield partial(_dataset_of, held_out, index)
    elif is_whole(held_out) or hasattr(held_out, "shape"):
        yield from (partial(_copies, held_out, size_of(held_out), row) for row in range(size_of(held_out)))
    else:
        for batch in held_out:
            yield from (partial(_list_of, batch, size_of(batch), row) for row in range(size_of(batch)))


def _indices(loader: Any) -> list[Any]:
    """Returns each example once, also if the loader draws with replacement or drops its last batch."""
    if type(loader.batch_sampler) is not data.BatchSampler:
        return list(dict.fromkeys(index for batch in loader.batch_sampler for index in batch))
    sampler = loader.batch_sampler.sampler
    if isinstance(sampler, data.WeightedRandomSampler):
        return [int(index) for index in sampler.weights.nonzero()]
    if isinstance(sampler, data.RandomSampler):
        return list(range(len(sampler.data_source)))
    return list(dict.fromkeys(int(index) if hasattr(index, "item") else index for index in sampler))


class _Repeated(data.Dataset):  # type: ignore[misc]
    """A dataset of copies of one item. It has the other attributes of the original, such as the names of classes."""

    def __init__(self, original: Any, item: Any, count: int) -> None:
        self._original, self._items = original, [item] * count

    def __len__(self) -> int:
        return len(self._items)

    def __getitem__(self, index: int) -> Any:
        return self._items[index]

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._original, name)


def _loader_of(loader: Any, item: Any, count: int) -> Any:
    return data.DataLoader(_Repeated(loader.dataset, item, count), count, collate_fn=loader.collate_fn)


def _dataset_of(dataset: Any, index: int, count: int) -> Any:
    if type(dataset) is data.TensorDataset:
        return data.TensorDataset(*_copies(dataset.tensors, len(dataset), index, count))
    return _Repeated(dataset, dataset[index], count)


def _list_of(batch: Any, rows: int, row: int, count: int) -> Loader:
    """A list may hold examples in place of batches. These have a single value, such as a label."""
    parts = batch.values() if isinstance(batch, Mapping) else batch if isinstance(batch, tuple | list) else [batch]
    is_example = rows == 1 and any(np.isscalar(part) or getattr(part, "shape", None) == () for part in parts)
    return [batch] * count if is_example else [_copies(batch, rows, row, count)]


def _copies(part: Any, rows: int, row: int, count: int) -> Any:
    """Returns a batch of copies of one of the ``rows`` rows of a batch. Raises Unsupported."""
    if part is None or np.isscalar(part):
        return part
    if hasattr(part, "shape"):
        if tuple(part.shape[:1]) == (rows,):
            return getattr(part, "iloc", part)[[row] * count]
    elif isinstance(part, Mapping):
        found = {name: _copies(value, rows, row, count) for name, value in part.items()}
        return found if isinstance(part, dict) else type(part)(found)  # type: ignore[call-arg]
    elif isinstance(part, tuple | list) and not hasattr(part, "batch_sizes"):  # which marks a packed sequence
        if len(part) == rows and all(map(np.isscalar, part)):
            return type(part)([part[row]] * count)
        columns = [_copies(column, rows, row, count) for column in part]
        return type(part)(*columns) if hasattr(part, "_fields") else type(part)(columns)
    raise refusal(refusals.HELD_OUT, f"a batch with a {type(part).__name__} that has no row for each example")
