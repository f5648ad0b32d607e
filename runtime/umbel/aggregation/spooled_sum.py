"""Computes the mean of updates that lie in encrypted files (the spool), one block at a time.

Nothing is added while the round is open. When `next_model` asks for a block of the mean, that block of every update is
read and summed with the arithmetic of `Accumulator`. Each component is summed by itself there, so the bits are the
same.
"""

import math
from fractions import Fraction
from typing import NamedTuple, Protocol

import numpy as np

from umbel.aggregation.accumulator import BLOCK, Accumulator, Floats, Integers
from umbel.aggregation.checks import ValueCheck, examine_block
from umbel.aggregation.query import Bytes
from umbel.errors import UmbelError
from umbel.tensors.layout import Layout


class SpoolError(UmbelError):
    """The error that the disk has not stored an update, or has not returned it unchanged."""


class SpooledUpdate(Protocol):
    """An update that can only be read from its first byte to its last."""

    def rewind(self) -> None:
        """Starts reading at the first byte."""

    def read_into(self, buffer: Bytes) -> None:
        """Fills ``buffer`` with the next bytes. Raises SpoolError."""

    def erase(self) -> None:
        """Makes the update unreadable for good."""


def examine_spooled(update: SpooledUpdate, layout: Layout, max_abs: float) -> ValueCheck:
    """Returns what `checks.examine` would. Raises SpoolError."""
    squares = 0.0
    scratch = np.empty(BLOCK)
    update.rewind()
    try:
        for region in layout.regions:
            for start in range(0, region.count, BLOCK):
                values = scratch.view(region.dtype)[: min(BLOCK, region.count - start)]
                update.read_into(values.view(np.uint8))
                square, fault = examine_block(values, region, max_abs)
                if fault:
                    return ValueCheck(0.0, fault)
                squares += square
        return ValueCheck(math.sqrt(squares), None)
    finally:
        scratch.fill(0)


class _WeightedUpdate(NamedTuple):
    """A spooled update with the ``factor`` for its trained components, and the integer weight of its buffers."""

    update: SpooledUpdate
    factor: float
    buffer_weights: Integers


class SpooledSum(Accumulator):
    """An accumulator with memory for one block of each region. It gets updates by `keep`, and owns them until `clear`
    or `reset`. The mean can be read once, in the layout's order."""

    def __init__(self, layout: Layout) -> None:
        # The base class allocates its sums by a layout in which each region is cut down to one block.
        blocks = ((str(part.start), part.dtype, (min(BLOCK, part.count),), part.buffer) for part in layout.regions)
        super().__init__(Layout.build(blocks))
        self.layout = layout
        self._updates: list[_WeightedUpdate] = []
        self._read_buffer = np.zeros(BLOCK)
        self._position = 0  # of the next byte in each update

    def keep(self, update: SpooledUpdate, weight: float, scale: float) -> None:
        """Counts an update like `fold`, but does not read it yet."""
        update.rewind()
        factor = weight / self._weight_bound * scale
        self._updates.append(_WeightedUpdate(update, factor, self._add_integer_weights(np.array([weight]))))
        self.members += 1
        self._weight += Fraction(weight)

    def mean(self, index: int, start: int, stop: int) -> Floats:
        """Reads the next block of every update, and returns their mean. Raises SpoolError."""
        region = self.layout.regions[index]
        block = slice(0, stop - start)
        values = self._read_buffer.view(region.dtype)[block]
        if region.start + start * values.itemsize != self._position:
            raise AssertionError("the mean of spooled updates is read once, in order")
        self._position += values.nbytes
        residuals = self._residuals[index][block] if self._fine and region.trained else None
        # The sums still hold the previous block. Those of trained components are overwritten by the first update.
        if not region.trained:
            self._buffer_sums[index].clear()
        for row, (update, factor, buffer_weights) in enumerate(self._updates):
            update.read_into(values.view(np.uint8))
            if region.trained:
                self._add_block(values, factor, self._sums[index][block], residuals, self._scratch, overwrite=row == 0)
            else:
                self._buffer_sums[index].add(values[np.newaxis], buffer_weights, block)
        return super().mean(index, 0, block.stop)

    def _forget_updates(self) -> None:
        for weighted in self._updates:
            weighted.update.erase()
        self._updates = []
        self._position = 0
        self._read_buffer[:] = 0.0
        self._scratch[:] = 0.0
        super()._forget_updates()
