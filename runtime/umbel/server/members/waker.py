"""Tracks whether an operator wakes paused silos. Without one, a silo that pauses would never come back."""

import math
import time
from collections.abc import Callable

PROMISE_SECONDS = 60.0  # how long one announcement holds; an operator repeats it with each reading of the status


class Waker:
    """The operator's announcements. They expire, because the hub may be down, or rolled back to an older release."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._announced_at = -math.inf

    def note_announcement(self) -> None:
        self._announced_at = self._clock()

    @property
    def has_announced(self) -> bool:
        return self._announced_at > -math.inf

    @property
    def is_present(self) -> bool:
        return self._clock() < self._announced_at + PROMISE_SECONDS
