"""What a round of training broadcasts, and the layout of the replies that are summed.

Under most strategies these are the model and an update. An algorithm may add vectors in either direction, with one
value for each trained component. They come first, are padded to eight bytes, and are never compressed. Under SCAFFOLD:

    broadcast   the server's control variate, and then the model (``down``)
    reply       the change of the silo's control variate, and then its update (``up``)
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.tensors.layout import Layout, Region, Tensor

Bytes = NDArray[np.uint8]
Floats = NDArray[np.float64]


@dataclass(frozen=True)
class Query:
    """The layouts of what a round sends to the silos and of what they reply.

    The methods take one flat buffer, or one buffer in each row.

    Attributes:
        down: The layout of the model.
        broadcasts: The names of the extra vectors that the silos get.
        replies: The names of the extra vectors that the silos return.
    """

    down: Layout
    broadcasts: tuple[str, ...] = ()
    replies: tuple[str, ...] = ()

    @cached_property
    def up(self) -> Layout:
        """The layout of an update."""
        return self.down.update_layout()

    @cached_property
    def broadcast(self) -> Layout:
        return self._prepend_vectors(self.broadcasts, self.down)

    @cached_property
    def reply(self) -> Layout:
        return self._prepend_vectors(self.replies, self.up)

    @cached_property
    def reply_vectors(self) -> Layout:
        """The layout of the part of a reply that comes before the update."""
        # They are marked as trained here, so that an `Accumulator` sums them as it sums an update.
        return Layout(tuple(replace(t, buffer=False) for t in self.reply.tensors[: len(self.replies)]))

    @cached_property
    def size(self) -> int:
        """The number of trained components."""
        return sum(region.count for region in trained(self.down))

    @cached_property
    def tensor_slices(self) -> Mapping[str, slice]:
        """Where each trained tensor lies in a vector, by its name."""
        slices = {}
        start = 0
        for region in trained(self.down):
            for tensor in self.down.tensors:
                if (tensor.dtype, tensor.buffer) == (region.dtype, region.buffer):
                    slices[tensor.name] = slice(start, start + tensor.count)
                    start += tensor.count
        return slices

    @cached_property
    def dtype(self) -> np.dtype[Any]:
        """The type in which vectors travel, and in which silos keep them."""
        return np.dtype("float64" if any(region.dtype == "float64" for region in trained(self.down)) else "float32")

    def _prepend_vectors(self, names: tuple[str, ...], layout: Layout) -> Layout:
        # An odd number of float32 values gets one more, so that what follows is aligned to eight bytes.
        count = self.size + self.size % (8 // self.dtype.itemsize)
        length = count * self.dtype.itemsize
        # As buffers, the vectors pass through a codec unchanged.
        vectors = [Tensor(name, self.dtype.name, (count,), n * length, buffer=True) for n, name in enumerate(names)]
        moved = [replace(t, offset=t.offset + len(names) * length) for t in layout.tensors]
        return Layout((*vectors, *moved)) if names else layout

    def model_in(self, broadcast: Bytes) -> Bytes:
        return broadcast[..., broadcast.shape[-1] - self.down.nbytes :]

    def update_in(self, reply: Bytes) -> Bytes:
        return reply[..., reply.shape[-1] - self.up.nbytes :]

    def broadcast_in(self, broadcast: Bytes) -> dict[str, NDArray[Any]]:
        """Returns the vectors by name, as views."""
        return self._vectors(self.broadcast.tensors[: len(self.broadcasts)], broadcast)

    def replies_in(self, reply: Bytes) -> dict[str, NDArray[Any]]:
        return self._vectors(self.reply.tensors[: len(self.replies)], reply)

    def _vectors(self, tensors: tuple[Tensor, ...], flat: Bytes) -> dict[str, NDArray[Any]]:
        return {t.name: flat[..., t.offset : t.offset + t.nbytes].view(t.dtype)[..., : self.size] for t in tensors}


def trained(layout: Layout) -> list[Region]:
    return [region for region in layout.regions if region.trained]


def vector_of(layout: Layout, flat: Bytes) -> Floats:
    """Returns a copy of the trained components. A model and an update have them in the same order."""
    parts = [region.of(flat).astype(np.float64) for region in trained(layout)]
    if len(parts) == 1:
        return parts[0]
    empty = np.zeros((*flat.shape[:-1], 0))  # the result for a model that has only buffers
    return np.concatenate([empty, *parts], axis=-1)


def put_vector(layout: Layout, flat: Bytes, vector: NDArray[Any]) -> None:
    """Writes the trained components into ``flat``. This is the inverse of `vector_of`."""
    start = 0
    for region in trained(layout):
        region.of(flat)[...] = vector[..., start : start + region.count]
        start += region.count


def tensors_of(layout: Layout, flat: Bytes) -> Mapping[str, NDArray[Any]]:
    """Returns the tensors by name, as views. Rows are their first axis."""
    rows = flat.shape[:-1]
    return {
        t.name: flat[..., t.offset : t.offset + t.nbytes].view(t.dtype).reshape((*rows, *t.shape))
        for t in layout.tensors
    }
