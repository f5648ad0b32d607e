"""Computes an update, local − received, in the order of the update's layout, one frame at a time.

The model's and the update's layout hold the same tensors in different orders, and integers are wider in the update.
Tensors that are neighbors in both layouts form one segment. So a frame takes only a few vector operations, however
many tensors there are.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.tensors.layout import FLOATS, FRAME_BYTES, Layout, LayoutError, Tensor, is_float

Flat = NDArray[np.uint8]


@dataclass(frozen=True, slots=True)
class Segment:
    """A run of ``count`` values that are neighbors both in the update and in the model. Offsets are in bytes."""

    update_offset: int
    model_offset: int
    count: int
    update_dtype: np.dtype[np.generic]
    model_dtype: np.dtype[np.generic]
    trained: bool

    @property
    def update_end(self) -> int:
        return self.update_offset + self.count * self.update_dtype.itemsize

    @property
    def model_end(self) -> int:
        return self.model_offset + self.count * self.model_dtype.itemsize

    def of_update(self, update: Flat) -> NDArray[Any]:
        return update[..., self.update_offset : self.update_end].view(self.update_dtype)

    def of_model(self, model: Flat) -> NDArray[Any]:
        return model[..., self.model_offset : self.model_end].view(self.model_dtype)

    def continues_in(self, other: Segment) -> bool:
        """Whether ``other`` is of the same kind, and begins where this segment ends in both layouts."""
        same_dtypes = (self.update_dtype, self.model_dtype) == (other.update_dtype, other.model_dtype)
        is_adjacent = (self.update_end, self.model_end) == (other.update_offset, other.model_offset)
        return same_dtypes and self.trained == other.trained and is_adjacent


def segments(down: Layout, up: Layout) -> tuple[Segment, ...]:
    """Returns how to fill the update's layout ``up`` from the model's layout ``down``. Raises LayoutError if the model
    lacks a tensor of the update."""
    model_tensors = {tensor.name: tensor for tensor in down.tensors}
    merged: list[Segment] = []
    for tensor in up.tensors:
        source = model_tensors.get(tensor.name)
        if source is None or source.shape != tensor.shape:
            raise LayoutError(
                f"the update's layout asks for {tensor.name!r}, which the model does not have in that shape"
            )
        segment = _make_segment(source, tensor)
        if merged and merged[-1].continues_in(segment):
            merged[-1] = replace(merged[-1], count=merged[-1].count + segment.count)
        elif segment.count:
            merged.append(segment)
    return tuple(merged)


def _make_segment(in_model: Tensor, in_update: Tensor) -> Segment:
    trained = not in_update.buffer and in_update.dtype in FLOATS
    dtypes = np.dtype(in_update.dtype), np.dtype(in_model.dtype)
    return Segment(in_update.offset, in_model.offset, in_update.count, *dtypes, trained)


class Difference:
    """The difference between a trained model and the received model, computed frame by frame.

    All frames use the same memory.
    """

    def __init__(self, down: Layout, up: Layout) -> None:
        self._segments = segments(down, up)
        self._length = up.nbytes
        self._frame = np.zeros(FRAME_BYTES // 8, dtype=np.uint64).view(np.uint8)

    def frames(self, local: Flat, model: Flat, *, gradients: bool, buffer_values: bool = False) -> Iterator[memoryview]:
        """Yields consecutive frames of the update. Each is valid until the next one is requested.

        Args:
            gradients: Whether the trained part of ``local`` is a gradient g, in which case −g is sent.
            buffer_values: Sends floating-point buffers as they are, since a difference would round a small value away.
        """
        for start in range(0, self._length, FRAME_BYTES):
            stop = min(start + FRAME_BYTES, self._length)
            for segment in self._segments:
                # The bytes of the update that are both in this segment and in this frame.
                first = max(start, segment.update_offset)
                last = min(stop, segment.update_end)
                if first >= last:
                    continue
                itemsize = segment.update_dtype.itemsize
                part = slice((first - segment.update_offset) // itemsize, (last - segment.update_offset) // itemsize)
                out = self._frame[first - start : last - start].view(segment.update_dtype)
                result = segment.of_model(local)[part]
                received = segment.of_model(model)[part]
                _write_update(segment, result, received, out, gradients=gradients, buffer_values=buffer_values)
            yield self._frame[: stop - start].data

    def rows(self, local: Flat, model: Flat, gradients: Sequence[bool], out: Flat, *, buffer_values: bool) -> None:
        """Writes one whole update into each row of ``out``.

        Args:
            model: One received model for all updates, or one row per update.
            buffer_values: See ``frames``.
        """
        for segment in self._segments:
            results = segment.of_model(local)
            updates = segment.of_update(out)
            # All rows are subtracted at once, and those that hold gradients are then written again.
            received = segment.of_model(model)
            _write_update(segment, results, received, updates, gradients=False, buffer_values=buffer_values)
            if segment.trained and any(gradients):
                updates[list(gradients)] = -results[list(gradients)]


def _write_update(
    segment: Segment,
    result: NDArray[Any],
    received: NDArray[Any],
    out: NDArray[Any],
    *,
    gradients: bool,
    buffer_values: bool,
) -> None:
    if gradients and segment.trained:
        np.negative(result, out=out)
    elif buffer_values and not segment.trained and is_float(out.dtype):
        out[...] = result
    else:
        with np.errstate(all="ignore"):  # the server refuses values that are out of range
            np.subtract(result.astype(out.dtype, copy=False), received.astype(out.dtype, copy=False), out=out)
