"""Computes the next model from the sum of the updates, block by block."""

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

    Attributes:
        finite: Whether every component of the new model is finite.
        norm: The 2-norm of the mean update's trained part.
        changed: Whether the trained part is nonzero, or a buffer has a new value.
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
    """Writes the new model to ``out``, which may be ``model``. If the result is not finite, ``out`` is unusable.

    The strategy decides by how much trained components change. Floating-point buffers become the weighted mean of their
    values, and integers change by the rounded mean.

    Args:
        down: The layout of the model.
        masters: The float32 copies of half-precision weights, by dtype. Steps are applied to these copies, because a
            step may be too small for half precision.
        only_masters: Leave the weights that have a master unchanged, because the caller moves them by a compressed
            difference.
    """
    up = accumulator.layout
    strategy.begin_step(aggregate, sum(r.count for r in up.regions if r.trained))
    finite = True
    changed = False
    squares = 0.0
    offset = 0  # of the region among all trained components, which the strategy sees as one vector
    with np.errstate(over="ignore", invalid="ignore"):
        for index, region in enumerate(up.regions):
            for start, old, new in _iter_blocks(region, down, up, model, out):
                stop = start + len(old)
                # For a floating-point buffer this is the new value, and for all others a difference.
                change = accumulator.mean(index, start, stop)
                if region.trained:
                    squares += float(np.dot(change, change))
                    change = _take_step(strategy, aggregate, change, slice(offset + start, offset + stop))
                elif not changed:
                    changed = _changes_buffer(region, old, change)
                if region.trained and region.dtype in masters:
                    master = masters[region.dtype][start:stop]
                    finite &= _add_change(master, change, master)
                    if only_masters:
                        new[...] = old
                    else:
                        finite &= _round_master(master, new)
                elif region.trained or region.dtype not in FLOATS:
                    finite &= _add_change(old, change, new)
                else:
                    new[...] = change
            if region.trained:
                offset += region.count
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


def _changes_buffer(region: Region, old: Values, mean: Floats) -> bool:
    if region.dtype in FLOATS:
        return bool((mean.astype(old.dtype) != old).any())
    return bool(mean.any())


def _add_change(old: Values, change: Floats, new: Values) -> bool:
    """Set ``new`` to ``old`` + ``change``, which is overwritten. Returns whether the result is finite."""
    # The compiled loop works in place. It returns None if it is not available for these arrays.
    if old is new and (finite := loops.move_weights(new, change)) is not None:
        return finite
    if is_float(new.dtype):
        change += old
        new[...] = change
        return is_finite(new)
    new[...] = _add_to_integers(old, change)
    return True


def _round_master(master: Values, weights: Values) -> bool:
    """Rounds the float32 ``master`` into the half-precision ``weights``. Returns whether these are finite."""
    if (finite := loops.round_master(master, weights)) is not None:
        return finite
    weights[...] = master
    return is_finite(weights)


def _add_to_integers(old: Values, change: Floats) -> NDArray[np.int64]:
    """Returns ``old`` + ``change``, rounded half to even and clipped to the range of the type of ``old``.

    Integers are added, because float64 has too few digits for a large int64. The magnitude of ``change`` is at most
    2⁵³, so that only an int64 can overflow.
    """
    wide: NDArray[np.int64] = old.astype(np.int64)
    # The sum has to be rounded to even, and not the change: 3 + 0.5 gives 4, although 0.5 alone gives 0.
    odd = wide & 1
    steps = np.rint(change + odd).astype(np.int64) - odd
    # Saturate before adding, so that the sum cannot wrap around.
    widest = np.iinfo(np.int64)
    steps = np.clip(steps, widest.min - np.minimum(wide, 0), widest.max - np.maximum(wide, 0))
    low, high = (0, 1) if old.dtype.kind == "b" else (np.iinfo(old.dtype).min, np.iinfo(old.dtype).max)
    wide += steps
    return np.clip(wide, low, high, out=wide)


def _iter_blocks(
    region: Region, down: Layout, up: Layout, model: Bytes, out: Bytes
) -> Iterator[tuple[int, Values, Values]]:
    """Yields (start within the region, old values, new values) for at most `BLOCK` values each. If ``out`` is
    ``model``, the old and the new values are one object."""
    for run_start, old, new in _iter_runs(region, down, up, model, out):
        for start in range(0, len(old), BLOCK):
            block = old[start : start + BLOCK]
            yield run_start + start, block, block if out is model else new[start : start + BLOCK]


def _iter_runs(
    region: Region, down: Layout, up: Layout, model: Bytes, out: Bytes
) -> Iterator[tuple[int, Values, Values]]:
    """Yields (start within the region, old values, new values) for ranges that are contiguous in the model.

    A region of floats is one range, because the model has the same region. Integers go tensor by tensor: in an update
    they are all int64, while the model keeps their own types.
    """
    if region.dtype in FLOATS:
        (model_region,) = [r for r in down.regions if (r.dtype, r.buffer) == (region.dtype, region.buffer)]
        yield 0, model_region.of(model), model_region.of(out)
        return
    old_tensors = down.views(model)
    new_tensors = down.views(out)
    start = 0
    for tensor in up.tensors:
        if (tensor.dtype, tensor.buffer) == (region.dtype, region.buffer):
            yield start, old_tensors[tensor.name].reshape(-1), new_tensors[tensor.name].reshape(-1)
            start += tensor.count
