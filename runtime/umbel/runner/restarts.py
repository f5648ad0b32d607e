"""Decides whether and when a process that has ended is started again. The caller supplies the time."""

from collections.abc import Mapping
from dataclasses import dataclass

from umbel.common.contracts import exit_codes
from umbel.common.contracts.failure_report import describe_end
from umbel.status.decoder import with_silos

PAUSES = (1.0, 2.0, 4.0, 8.0, 16.0)  # seconds before each new start
STEADY_SECONDS = 60.0  # after this time alive, the number of starts begins again at 0


@dataclass(frozen=True, slots=True)
class RestartLater:
    """The decision to start a process again at the time ``at``. ``why`` says how it ended."""

    at: float
    why: str


@dataclass(frozen=True, slots=True)
class WorkDone:
    """The decision that a process has finished its work and needs no restart."""


@dataclass(frozen=True, slots=True)
class GaveUp:
    """The decision not to start a process again. ``reason`` explains it to the user."""

    reason: str
    misconfigured: bool = False


Decision = RestartLater | WorkDone | GaveUp


class Restarts:
    """The restart policy of one process, with a count of its starts. The exit codes in ``done`` mean success."""

    def __init__(self, done: frozenset[int]) -> None:
        self._done = done
        self._used = 0
        self._started = 0.0

    def started(self, now: float) -> None:
        self._started = now

    def ended(self, code: int, now: float) -> Decision:
        if code in self._done:
            return WorkDone()
        if code == exit_codes.MISCONFIGURED:
            return GaveUp(describe(code), misconfigured=True)
        if now - self._started >= STEADY_SECONDS:
            self._used = 0
        if self._used == len(PAUSES):
            return GaveUp(f"{describe(code)}, after {len(PAUSES)} restarts")
        pause = PAUSES[self._used]
        self._used += 1
        return RestartLater(now + pause, describe(code))


def describe(code: int) -> str:
    """Describes an exit code. A negative one is the number of the signal that killed the process."""
    if code == exit_codes.UNUSABLE_DISK:
        return f"ended with exit code {code}: its disk is full, unavailable or in use"
    if code >= 0:
        return f"ended with exit code {code}"
    return describe_end(code)


def shortfall(silos: int, failed: Mapping[str, str], quorum: int) -> str | None:
    """Returns why the job cannot go on without the failed silos, or None if it can.

    Args:
        failed: The reason for each failure, by silo.
    """
    live = silos - len(failed)
    if live >= quorum:
        return None
    listed = "; ".join(f"{name} {reason}" for name, reason in sorted(failed.items())[:3])
    more = f"; and {len(failed) - 3} more" if len(failed) > 3 else ""
    return with_silos(f"TooFewSilos: {live} of {silos} silos are left and the quorum is {quorum}", listed + more)
