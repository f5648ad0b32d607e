"""Decides which upload is ended if others wait for a buffer, so that as many updates as possible arrive by the
deadline.

The server has buffers for a few updates only, and there are many silos. Buffers are given out in the order in which
silos ask for one. An upload keeps its buffer as long as nobody waits. If somebody does, an upload is ended only if more
updates will arrive without it: it is much slower than the others, it cannot finish in time, or its silo does not send
any more.

These are pure functions. Times are in seconds.
"""

import heapq
import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from statistics import median_low

from umbel.wire.frames import FRAME_BYTES

TRUST_SECONDS = 5.0  # a speed measured over less time may be far too low, since connections start slowly
TRUST_SHARE = 1 / 6  # share of the time until the deadline; short rounds cannot wait for 5 s
SILENT_SECONDS = 10.0  # enough for a client whose connection broke to connect again
MARGIN = 1.25  # a waiting upload may take this much longer than expected


@dataclass(frozen=True, slots=True)
class RunningUpload:
    """An upload that has a buffer.

    Attributes:
        received: The bytes that have arrived.
        length: The total bytes.
        elapsed: The time since the upload got the buffer.
        left: The time until the deadline.
        silent: The time since the latest byte arrived.
    """

    received: int
    length: int
    elapsed: float
    left: float
    silent: float = 0.0

    @property
    def seconds(self) -> float | None:
        """The time that the whole upload takes at its speed so far; None if it is too early to tell."""
        if self.elapsed < self._trusted_after:
            return None
        return self.elapsed * self.length / self.received if self.received else math.inf

    @property
    def seconds_to_go(self) -> float:
        """The time that the rest takes at best. The shorter it has run, the more its speed may still grow."""
        if self.seconds is None or self.received >= self.length:
            return 0.0
        growth = 1 + (self._trusted_after / self.elapsed) ** 2
        return self.seconds * (1 - self.received / self.length) / growth

    @property
    def _trusted_after(self) -> float:
        return max(1e-3, min(TRUST_SECONDS, TRUST_SHARE * (self.elapsed + self.left)))

    @property
    def has_stopped(self) -> bool:
        """Whether it has been silent for longer than a frame takes on its connection.

        The time for a frame is measured up to the last byte. If the silence counted too, the limit would grow with it,
        and an upload that stopped within its first frames would keep its buffer for ever.
        """
        if self.received >= self.length or self.received == 0:
            return False
        frame = (self.elapsed - self.silent) * min(FRAME_BYTES, self.received) / self.received
        return self.silent > max(SILENT_SECONDS, 2 * frame)


def upload_to_end(
    running: Sequence[RunningUpload], waiting: Sequence[float | None], finished: Iterable[float]
) -> int | None:
    """Returns the index of the running upload that has to free its buffer now, or None if all may continue.

    Args:
        waiting: The time that each waiting upload needs, in queue order. None if the time is not known yet.
        finished: The times that the finished uploads of this round took.
    """
    if not waiting or not running:
        return None
    seconds_left = running[0].left
    for index, upload in enumerate(running):
        if upload.has_stopped:
            return index
    seen = [*finished, *(upload.seconds for upload in running if upload.seconds is not None)]
    usual = median_low(seen) if seen else seconds_left
    slowest = max(range(len(running)), key=lambda index: running[index].seconds_to_go)
    others = [upload.seconds_to_go for index, upload in enumerate(running) if index != slowest]
    slow = running[slowest]

    def expected(margin: float) -> list[float]:
        """An upload of unknown speed is expected to finish in time, since it may be a fast one."""
        return [min(margin * usual, seconds_left) if known is None else margin * known for known in waiting]

    if_kept = _in_time([*others, slow.seconds_to_go], expected(1.0), seconds_left) + (
        slow.seconds_to_go <= seconds_left
    )
    if_ended = _in_time([*others, 0.0], [*expected(MARGIN), slow.seconds or 0.0], seconds_left)
    return slowest if if_ended > if_kept else None


def _in_time(free_at: Sequence[float], waiting: Iterable[float], seconds_left: float) -> int:
    """Count the waiting uploads that finish in time if each, in turn, takes the buffer that is free first."""
    buffers = [at for at in free_at if at <= seconds_left]
    heapq.heapify(buffers)
    count = 0
    for seconds in waiting:
        if buffers and buffers[0] + seconds <= seconds_left:
            heapq.heapreplace(buffers, buffers[0] + seconds)
            count += 1
    return count
