"""Limits how many requests the join service answers in a minute, from one caller and in all. Pure.

A caller is a silo that has proved its name, or else an address."""

from collections import OrderedDict

CALLERS = 4096  # the number of callers that are remembered; the one that has been quiet longest is forgotten first


class TokenBucket:
    """A token bucket. It holds ``per_minute`` requests and fills with as many in a minute."""

    def __init__(self, per_minute: float, now: float) -> None:
        self._rate = per_minute / 60
        self._most = per_minute
        self._left = per_minute
        self._at = now

    def take(self, now: float) -> bool:
        self._left = min(self._most, self._left + max(0.0, now - self._at) * self._rate)
        self._at = now
        if self._left < 1:
            return False
        self._left -= 1
        return True


class RateLimits:
    """The rate limits of the join service. One caller cannot use up the limit for all."""

    def __init__(self, each: float = 120.0, together: float = 1200.0, now: float = 0.0) -> None:
        self._each = each
        self._all = TokenBucket(together, now)
        self._by_caller: OrderedDict[str, TokenBucket] = OrderedDict()

    def admit(self, caller: str, now: float) -> bool:
        own = self._by_caller.setdefault(caller, TokenBucket(self._each, now))
        self._by_caller.move_to_end(caller)
        if len(self._by_caller) > CALLERS:
            self._by_caller.popitem(last=False)
        return own.take(now) and self._all.take(now)
