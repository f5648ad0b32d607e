"""Shares the memory for incoming updates among the uploads, in the order of their arrival.

A whole buffer has the size of a decoded update, and is reused. If there are fewer whole buffers than members, an
encoded update is received into a small buffer of its own length, and needs a whole buffer only to be decoded. Small
buffers always leave room for one whole buffer, so that they cannot block each other.
"""

import asyncio
import heapq
import itertools
from dataclasses import dataclass, field
from enum import IntEnum

import numpy as np
from numpy.typing import NDArray

from umbel.sizing.buffers import budget, uploads_at_once
from umbel.tensors.layout import Layout

Buffer = NDArray[np.uint8]


class UploadPriority(IntEnum):
    """The order in which waiting uploads get a buffer."""

    COMPLETE = 0  # it only has to be decoded
    NEW = 1
    ENDED_BEFORE = 2  # it had to free its buffer in this round


@dataclass(order=True)
class WaitingUpload:
    """An upload that waits for a buffer."""

    turn: UploadPriority
    number: int
    silo: str = field(compare=False)
    size: int = field(compare=False)
    buffer: asyncio.Future[Buffer] = field(compare=False)


class UploadMemory:
    """The buffers for incoming updates.

    Args:
        wanted: The bytes that the job asks for, or None for the default.
    """

    def __init__(self, layout: Layout, members: int, wanted: int | None) -> None:
        self.whole = layout.nbytes
        self._layout = layout
        self._members = members
        self._budget = budget(self.whole, wanted)
        self._used = 0
        self._used_by_small = 0
        self._free: list[Buffer] = []  # whole ones
        self._queue: list[WaitingUpload] = []  # a heap
        self._numbers = itertools.count()

    def waiting(self) -> list[str]:
        """Returns the silos that wait, in their order."""
        return [waiting.silo for waiting in sorted(self._queue) if not waiting.buffer.done()]

    async def acquire(self, silo: str, length: int, turn: UploadPriority) -> Buffer:
        """Waits for a buffer of at least ``length`` bytes."""
        small, whole = (uploads_at_once(self.whole, size, self._members, self._budget) for size in (length, self.whole))
        buffer: asyncio.Future[Buffer] = asyncio.get_running_loop().create_future()
        size = length if small > whole else self.whole
        heapq.heappush(self._queue, WaitingUpload(turn, next(self._numbers), silo, size, buffer))
        self._give_out()
        try:
            return await buffer
        except asyncio.CancelledError:
            if buffer.done() and not buffer.cancelled():
                self.release(buffer.result())
            self._give_out()
            raise

    def release(self, buffer: Buffer) -> None:
        """Takes back a buffer for reuse. The caller must have overwritten its content."""
        self._used -= len(buffer)
        if len(buffer) == self.whole:
            self._free.append(buffer)
        else:
            self._used_by_small -= len(buffer)
        self._give_out()

    def _give_out(self) -> None:
        while self._queue and (self._queue[0].buffer.done() or self._fits(self._queue[0].size)):
            first = heapq.heappop(self._queue)
            if not first.buffer.done():
                first.buffer.set_result(self._take(first.size))

    def _fits(self, size: int) -> bool:
        leaves_room = size == self.whole or self._used_by_small + size + self.whole <= self._budget
        return leaves_room and self._used + size <= self._budget

    def _take(self, size: int) -> Buffer:
        self._used += size
        if size == self.whole:
            return self._free.pop() if self._free else self._layout.empty()
        self._used_by_small += size
        del self._free[(self._budget - self._used) // self.whole :]
        return np.empty(size, np.uint8)
