"""Growing pauses between tries. They are random, so that many processes that failed together do not return together."""

import random

FIRST_SECONDS = 1.0
LONGEST_SECONDS = 60.0

_random = random.SystemRandom()  # user code seeds the global generator, with the same number in every silo


def pause(failures: int, first: float, longest: float, fixed: float = 0.5) -> float:
    """Returns the seconds to wait after this many failures in a row. The pause doubles from ``first`` to ``longest``.
    The share ``fixed`` of it is always waited, and the rest is random."""
    whole = min(longest, first * 2.0 ** min(max(failures - 1, 0), 32))
    return whole * (fixed + (1.0 - fixed) * _random.random())


class Backoff:
    """The pauses of one task that is repeated until it succeeds. The parameters are those of `pause`."""

    def __init__(self, first: float = FIRST_SECONDS, longest: float = LONGEST_SECONDS, fixed: float = 0.5) -> None:
        self._first = first
        self._longest = longest
        self._fixed = fixed
        self._failures = 0

    def next(self) -> float:
        """Returns the seconds to wait after one more failure."""
        self._failures += 1
        return pause(self._failures, self._first, self._longest, self._fixed)

    def after(self, seconds: float, least: float = 0.0) -> float:
        """Returns the pause after a try that lasted ``seconds``, at least ``least``. After a long try, the pauses start
        from the shortest one again."""
        if seconds >= self._longest:
            self.reset()
        return max(self.next(), least * _random.uniform(1.0, 1.5))

    def reset(self) -> None:
        self._failures = 0
