"""Tracks the silos through ``spec.preflight``, and tells the round engine which silos round 1 has to wait for.

A silo's preflight runs between the Welcome and Declare messages, so a client without preflight support simply passes. A
client whose preflight fails ends its session, and reports the reason in a new session.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol

from umbel.rounds import events as ev

TRIAL_SECONDS = 900.0  # for the calls of a preflight, which the client ends after minutes whatever the job's timeouts
GRACE_SECONDS = 30.0  # at least, for a silo whose session has ended during its preflight, to come back or to say why


def longest_seconds(timeout: float) -> float:
    """Returns how long a preflight may take. The silo loads its data twice, and has a round's timeout for each time."""
    return TRIAL_SECONDS + 2 * timeout


class PreflightEngine(Protocol):
    """The part of the round engine that preflights need."""

    @property
    def timeout(self) -> float: ...

    @property
    def patience(self) -> float: ...

    def preflight_is_due(self) -> bool: ...


class Preflights:
    """The preflights of one job.

    Attributes:
        due: Returns whether the job has preflights and its first round has not opened yet.
    """

    def __init__(self, engine: PreflightEngine, feed: Callable[[ev.Event], None]) -> None:
        self.due = engine.preflight_is_due
        self._engine = engine
        self._feed = feed
        self._running: dict[str, int] = {}  # with the silo's newest session
        self._first_sessions: dict[str, int] = {}
        self._overdue: set[str] = set()
        self._failed: dict[str, str] = {}
        self._undebited: dict[str, int] = {}

    def welcomed(self, silo: str, session: int) -> None:
        """The limit counts from a silo's first session, or a client that crashes again and again would renew it."""
        if not self.due() or silo in self._overdue:
            return
        self._running[silo] = session
        if self._first_sessions.setdefault(silo, session) == session:
            asyncio.get_running_loop().call_later(longest_seconds(self._engine.timeout), self._stop_waiting, silo)
        self._tell()

    def _stop_waiting(self, silo: str) -> None:
        self._overdue.add(silo)
        if self._running.pop(silo, None) is not None:
            self._tell()

    def passed(self, silo: str) -> None:
        """Records that a silo has passed its preflight.

        Call this method before the engine learns that the silo has joined. Otherwise an earlier failure would end the
        job at that point.
        """
        if self._failed.pop(silo, None):
            self._tell()

    def declared(self, silo: str, session: int, *, undebited: bool) -> None:
        if self.due():
            self._undebited.pop(silo, None)
            self._undebited |= {silo: session} if undebited else {}
            self._running.pop(silo, None)
            self._failed.pop(silo, None)
            self._tell()

    def gave_up(self, silo: str, reason: str) -> None:
        if self.due():
            self._running.pop(silo, None)
            self._failed[silo] = reason
            self._tell()

    def left(self, silo: str, session: int) -> None:
        if self._undebited.get(silo) == session:
            del self._undebited[silo]
            self._tell()
        if self._running.get(silo) == session:
            is_first = self._first_sessions[silo] == session
            grace = max(GRACE_SECONDS, self._engine.patience if is_first else 0.0)
            asyncio.get_running_loop().call_later(grace, self._forget, silo, session)

    def _forget(self, silo: str, session: int) -> None:
        if self._running.get(silo) == session:
            del self._running[silo]
            self._tell()

    def _tell(self) -> None:
        running = frozenset(self._running.keys() - self._failed.keys())
        self._feed(ev.PreflightChanged(running, dict(self._failed), frozenset(self._undebited)))
