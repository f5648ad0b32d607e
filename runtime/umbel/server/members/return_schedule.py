"""Spreads out the returns of devices that were sent away, so that a large pool does not overload the server.

The round engine chooses a delay by how many devices the rounds need, and adapts it only when a round opens. It begins
with a minute. A pool of 100,000 would then make 1,700 TLS handshakes per second, several times what a server manages,
and would go on doing so for as long as the first rounds or a suspension last.
"""

import heapq
import random

from umbel.server.members import join_limit

RATE = join_limit.RATE / 2  # returns per second, which leaves half of the server's time for the rounds
LONGEST = 3600.0  # the longest mean delay, so that a flood of joins cannot keep devices away for days


class ReturnSchedule:
    """The times at which devices are expected back. It does not record which device has which time."""

    def __init__(self) -> None:
        self._returns: list[float] = []  # a heap
        self._generator = random.Random(0)

    def delay(self, wanted: float, now: float) -> float:
        """Returns the seconds for which a device must stay away: ``wanted``, or more if many others are away too."""
        while self._returns and self._returns[0] <= now:
            heapq.heappop(self._returns)
        if wanted > LONGEST:
            return wanted
        time_for_all = min(LONGEST, len(self._returns) / RATE)
        seconds = max(wanted, time_for_all * self._generator.uniform(0.5, 1.5))
        heapq.heappush(self._returns, now + seconds)
        return seconds
