"""Makes all ranks stop their loops at the same point.

Ranks that add up gradients together must take the same number of steps, or one of them waits for ever. A rank passes a
point each time that its loop asks whether to stop. To stop all ranks, rank 0 makes each of them hold at its next point
and report how many it has passed. Then all go on to the largest of these numbers, which no rank has exceeded yet. The
session's process answers for its rank. So nobody has to wait for a rank that is in the middle of a step, where it may
itself wait for one that holds.

The counts are in memory that is shared by the session's process and the user's process. Each side first writes its own
word and then reads the other's, and a lock in between preserves this order. So a rank that passes a point while it is
told to hold either sees that and waits, or its point is counted. In the worst case a point is counted at which the rank
then waits. That only moves the common end by one step.
"""

import threading
import time

from umbel.client.channel.control import HELD, LIMIT, PASSED, Control

NAP_SECONDS = 0.0005


class Points:
    """The points that one rank has passed in the current call."""

    def __init__(self, control: Control) -> None:
        self._words = control.words
        self._order = threading.Lock()  # taking a lock orders memory accesses between processors

    def reset(self) -> None:
        """Has to be called before each call of the user's code."""
        for word in (PASSED, HELD, LIMIT):
            self._words[word] = 0

    def stop_here(self) -> bool:
        """Whether the loop has to end now. Waits while the rank is held. Only the user's loop calls this."""
        while True:
            passed = self._words[PASSED]
            limit = self._words[LIMIT]
            if limit and passed >= limit - 1:
                return True
            self._words[PASSED] = passed + 1
            with self._order:
                held = self._words[HELD]
            if not held:
                return False
            self._words[PASSED] = passed
            while self._words[HELD]:
                time.sleep(NAP_SECONDS)

    def hold(self) -> int:
        """Lets the rank pass no further point until `go_on`. Returns how many it has passed."""
        self._words[HELD] = 1
        with self._order:
            return self._words[PASSED]

    def go_on(self, limit: int) -> None:
        """Lets the rank pass ``limit`` points in total. Then its loop ends."""
        self._words[LIMIT] = limit + 1
        self._words[HELD] = 0

    @property
    def decided(self) -> bool:
        return bool(self._words[LIMIT])
