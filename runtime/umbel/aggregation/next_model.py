"""Computes the next model from the sum of the updates, block by block."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.accumulator import BLOCK
from umbel.aggregation.checks import is_finite
from umbel.aggregation.strategy import Aggregate, Floats, Strategy
from umbel.fused import loops
from umbel.tensors.layout import FLOATS, Layout, Region, is_float

Bytes = NDArray[np.uint8]
Values = NDArray[Any]


@dataclass(frozen=True, slots=True)
class StepResult:
    """The outcome of one step of the strategy.

    ``finite``: whether every component of the new model is finite. ``norm``: 2-norm of the mean update's trained part.
    ``changed``: whether that part is not zero, or a buffer has a new value.
    """

    finite: bool
    norm: float
    changed: bool


class MeanSource(Protocol):
    """A source of the round's mean update: an `Accumulator`, or what a strategy for single updates has chosen."""

    @property
    def layout(self) -> Layout: ...

    def mean(self, index: int, start: int, stop: int) -> Floats: ...


def next_model(
    model: Bytes,
    down: Layout,
    accumulator: MeanSource,
    strategy: Strategy,
    aggregate: Aggregate,
    out: Bytes,
    masters: Mapping[str, Values],
    *,
    only_masters: bool = False,
) -> StepResult:
    """Write the new model to ``out``, which may be ``model``. If the result is not finite, ``out`` is unusable.

    The strategy decides by how much trained components change. Floating-point buffers become the weighted mean of
    their values, and integers change by the rounded mean. ``down``: the layout of the model. ``masters``: float32
    copies of half-precision weights, by dtype. They take the steps, which may be too small for the weights themselves.
    ``only_masters``: weights with a master stay as they are.
    """
    up = accumulator.layout
    strategy.begin_step(aggregate, sum(r.count for r in up.regions if r.trained))
    finite = True
    changed = False
    squares = 0.0
    done = 0
    with np.errstate(over="ignore", invalid="ignore"):
        for index, region in enumerate(up.regions):
            for start, old, new in _blocks(region, down, up, model, out):
                stop = start + len(old)
                change = accumulator.mean(index, start, stop)
                if region.trained:
                    squares += float(np.dot(change, change))
                    change = _take_step(strategy, aggregate, change, slice(done + start, done + stop))
                elif not changed:
                    changed = bool((change.astype(old.dtype) != old if region.dtype in FLOATS else change).any())
                if region.trained and region.dtype in masters:
                    master = masters[region.dtype][start:stop]
                    finite &= _move(master, change, master)
                    if only_masters:
                        new[...] = old
                    else:
                        finite &= _round_master(master, new)
                elif region.trained or region.dtype not in FLOATS:
                    finite &= _move(old, change, new)
                else:
                    new[...] = change
            if region.trained:
                done += region.count
    return StepResult(finite, math.sqrt(squares), changed or squares > 0)


def trained_mean(accumulator: MeanSource) -> Floats:
    """Returns the mean of all trained components as one vector."""
    blocks = [
        accumulator.mean(index, start, min(start + BLOCK, region.count)).copy()
        for index, region in enumerate(accumulator.layout.regions)
        if region.trained
        for start in range(0, region.count, BLOCK)
    ]
    return np.concatenate([np.zeros(0), *blocks])


def _take_step(strategy: Strategy, aggregate: Aggregate, mean: Floats, where: slice) -> Floats:
    """Returns the strategy's step in memory that may be overwritten. The strategy may return a view of its state."""
    step = strategy.step(aggregate, mean, where)
    return step.copy() if step is not mean and isinstance(step, np.ndarray) else step


def _move(old: Values, change: Floats, new: Values) -> bool:
    """Set ``new`` to ``old`` + ``change``, which is overwritten. Returns whether the result is finite."""
    if old is new and (finite := loops.move_weights(new, change)) is not None:
        return finite
    if is_float(new.dtype):
        change += old
        new[...] = change
        return is_finite(new)
    new[...] = _integers(old, change)
    return True


def _round_master(master: Values, weights: Values) -> bool:
    """Returns whether the rounded weights are finite."""
    if (finite := loops.round_master(master, weights)) is not None:
        return finite
    weights[...] = master
    return is_finite(weights)


def _integers(old: Values, change: Floats) -> NDArray[np.int64]:
    """Returns ``old`` + ``change``, rounded half to even and clipped to the range of the type of ``old``.

    Integers are added, because float64 has too few digits for a large int64. The magnitude of ``change`` is at most
    2⁵³, so that only an int64 can overflow.
    """
    wide: NDArray[np.int64] = old.astype(np.int64)
    odd = wide & 1  # the sum has to be rounded to even, and not the change
    steps = np.rint(change + odd).astype(np.int64) - odd
    widest = np.iinfo(np.int64)
    steps = np.clip(steps, widest.min - np.minimum(wide, 0), widest.max - np.maximum(wide, 0))
    low, high = (0, 1) if old.dtype.kind == "b" else (np.iinfo(old.dtype).min, np.iinfo(old.dtype).max)
    wide += steps
    return np.clip(wide, low, high, out=wide)


def _blocks(region: Region, down: Layout, up: Layout, model: Bytes, out: Bytes) -> Iterator[tuple[int, Values, Values]]:
    """Yields (start within the region, old values, new values) for at most `BLOCK` values each. If ``out`` is
    ``model``, the old and the new values are one object."""
    for place, old, new in _runs(region, down, up, model, out):
        for start in range(0, len(old), BLOCK):
            block = old[start : start + BLOCK]
            yield place + start, block, block if out is model else new[start : start + BLOCK]


def _runs(region: Region, down: Layout, up: Layout, model: Bytes, out: Bytes) -> Iterator[tuple[int, Values, Values]]:
    """Yields (start within the region, old values, new values) for ranges that are contiguous in the model.

    A region of floats is one range, because the model has the same region. Integers go tensor by tensor: in an update
    they are all int64, while the model keeps their own types.
    """
    if region.dtype in FLOATS:
        (same,) = [r for r in down.regions if (r.dtype, r.buffer) == (region.dtype, region.buffer)]
        yield 0, same.of(model), same.of(out)
        return
    olds = down.views(model)
    news = down.views(out)
    place = 0
    for tensor in up.tensors:
        if (tensor.dtype, tensor.buffer) == (region.dtype, region.buffer):
            yield place, olds[tensor.name].reshape(-1), news[tensor.name].reshape(-1)
            place += tensor.count
