"""Limits how many devices of a pool join in a second, and tells the others when to come back.

The limit is for the whole pool, because a device can draw a new name at any time. Nothing is kept about a device.
"""

import random
import time
from collections.abc import Callable

RATE = 250.0  # joins a second, about what one core manages; 10,000 devices then take 36 s
BURST = 1000  # joins at once, after a quiet time
# Seconds for which a device is sent away.
SHORTEST = 1.0
LONGEST = 300.0


class JoinLimit:
    """A token bucket. A server has one for all its transports."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._tokens = float(BURST)
        self._filled_at = clock()
        self._last_return = self._filled_at  # the latest time that a device was given
        self._generator = random.Random(0)

    def admit(self) -> bool:
        """Returns whether a device may join now, and counts it if so."""
        now = self._clock()
        self._tokens = min(BURST, self._tokens + (now - self._filled_at) * RATE)
        self._filled_at = now
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True

    def send_away(self) -> float:
        """Returns the seconds after which a device that was not admitted has to come back.

        Devices come back in their order, at the rate at which they can join. Once all times up to `LONGEST` are given
        out, they get random ones, so that a short flood does not keep devices away for hours.
        """
        now = self._clock()
        seconds = max(SHORTEST, self._last_return + 1 / RATE - now)
        if seconds > LONGEST:
            return self._generator.uniform(LONGEST / 2, LONGEST)
        self._last_return = now + seconds
        return seconds
