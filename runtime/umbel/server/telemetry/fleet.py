"""What the server of a pool knows about its devices as a whole: how many rest, when the last one is due back, and when
their certificate expires. No device is named. All times are Unix times, so that they outlive the process.
"""

import heapq
import json
import math
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from umbel.common.contracts import job_states
from umbel.job import FederatedJob
from umbel.rounds import reasons
from umbel.rounds.view import View, describe_spent_pool
from umbel.rounds.warnings import POOL_TOO_SMALL
from umbel.server.telemetry.device_faults import DeviceFaults
from umbel.status.server import DeviceReport

FILE = "fleet.json"
DAY = 86_400.0
HANDOVER_MARGIN = DAY  # after the last return time, since a device may not be eligible at that time
CERTIFICATE_MEMORY = 7 * DAY  # beyond the rest; a certificate that was not seen for so long counts as replaced
STATUS_SECONDS = 10.0  # how long the status keeps its counts, because each change costs the operator a write
TOO_FEW = (reasons.WAITING_FOR_MEMBERS, reasons.QUORUM_NOT_CONNECTED, reasons.QUORUM_NOT_ELIGIBLE)


class RestingDevices:
    """Counts devices by the time at which they are due back."""

    def __init__(self, saved: Iterable[tuple[int, int]], clock: Callable[[], float]) -> None:
        self._clock = clock
        self._counts = Counter(dict(saved))
        self._times = sorted(self._counts)  # a heap
        self._total = self._counts.total()

    def add(self, returns_at: int) -> None:
        if returns_at not in self._counts:
            heapq.heappush(self._times, returns_at)
        self._counts[returns_at] += 1
        self._total += 1

    def count(self) -> int:
        now = self._clock()
        while self._times and self._times[0] <= now:
            self._total -= self._counts.pop(heapq.heappop(self._times))
        return self._total

    def next_return(self) -> int | None:
        return self._times[0] if self.count() else None

    def to_json(self) -> list[tuple[int, int]]:
        self.count()
        return sorted(self._counts.items())


class Fleet:
    """The devices of a job with a pool.

    Args:
        saved: What `to_json` returned in an earlier process, or {}.
        is_supervised: Whether an operator or an observer reads the server's status.

    Attributes:
        handover_until: Until when the final model is served. None while the job runs, and if it has no handover.
        exported_to: The ``spec.model.output.uri`` to which the final model was copied, or None.
    """

    def __init__(
        self,
        job: FederatedJob,
        saved: Mapping[str, Any],
        *,
        is_supervised: bool,
        clock: Callable[[], float] = time.time,
    ) -> None:
        assert job.spec.pool is not None
        self._pool = job.spec.pool
        self._quorum = job.spec.rounds.quorum or 1
        self._is_supervised = is_supervised
        self._clock = clock
        self.faults = DeviceFaults(saved.get("faults", {}), counts_failures=not job.spec.privacy.differential_privacy)
        self.handover_until: float | None = None
        self.exported_to: str | None = saved.get("exportedTo")
        self._ended: float | None = saved.get("ended")
        self._last_return: float = saved.get("lastReturn", 0.0)
        self._resting = RestingDevices(saved.get("returns", ()), clock)
        self._spent = RestingDevices(saved.get("spentReturns", ()), clock)  # those without participations left
        self._certificates: dict[float, float] = dict(saved.get("certificates", ()))  # when each expiry was last seen
        self._status = DeviceReport(connected=0)
        self._status_key: tuple[object, ...] = ()

    def to_json(self) -> dict[str, Any]:
        return {
            "lastReturn": self._last_return,
            "returns": self._resting.to_json(),
            "spentReturns": self._spent.to_json(),
            "certificates": sorted(self._certificates.items()),
            "faults": self.faults.to_json(),
            "ended": self._ended,
            "exportedTo": self.exported_to,
        }

    # ---- events

    def note_resumed(self) -> None:
        """Notes that this process resumes a running job."""
        self._ended = None
        self.exported_to = None

    def note_sent_away(self, seconds: float, *, rests: bool, is_spent: bool = False) -> None:
        if self._ended is not None:  # or a busy handover would never end
            return
        returns_at = math.ceil(self._clock() + seconds)
        self._last_return = max(self._last_return, returns_at)
        if rests:
            self._resting.add(returns_at)
            if is_spent:
                self._spent.add(returns_at)

    def note_certificate(self, expires: float) -> None:
        self._certificates[expires] = self._clock()

    def note_end(self, outcome: str) -> None:
        """Plans the handover. After a restart it counts from the first end."""
        if self._ended is None:
            self._ended = math.ceil(self._clock())
        if outcome != job_states.COMPLETE:
            return
        if self._pool.handover_seconds is not None:
            self.handover_until = self._ended + self._pool.handover_seconds
        elif self._is_supervised:
            # A device that has left during the last round rests without being told to.
            self.handover_until = max(self._ended + self._pool.rest_seconds, self._last_return) + HANDOVER_MARGIN

    # ---- reading

    def handover_seconds_left(self) -> float:
        return max(0.0, (self.handover_until or 0.0) - self._clock())

    def count_resting(self) -> int:
        return self._resting.count()

    def next_return(self) -> int | None:
        """Returns when the first resting device is due back, or None if none rests."""
        return self._resting.next_return()

    def certificate_expiry(self) -> float | None:
        """Returns when the oldest certificate in use expires. A renewed one reaches a fleet's devices one by one."""
        since = max(self._certificates.values(), default=0.0) - self._pool.rest_seconds - CERTIFICATE_MEMORY
        return min((expires for expires, seen in self._certificates.items() if seen >= since), default=None)

    def complete_view(self, view: View) -> View:
        """Adds the warnings about devices, and explains a wait that will end when resting devices return."""
        view = replace(view, warnings={**self.faults.warnings(), **view.warnings})
        returns_at = self.next_return()
        is_short = view.reason in TOO_FEW and (view.connected < self._quorum or view.reason == TOO_FEW[-1])
        if returns_at is None or not is_short or POOL_TOO_SMALL in view.warnings:
            return view
        resting = self.count_resting()
        message = f"{view.message}; resting devices: {resting}, of which the first returns at {_date(returns_at)}"
        view = replace(view, message=message, seconds_to_end=None)  # the pace of the rounds does not include rests
        known = view.connected + resting
        if known - view.spent - self._spent.count() >= self._quorum:
            return replace(view, reason=reasons.DEVICES_RESTING)
        if known >= self._quorum and view.reason != reasons.WAITING_FOR_MEMBERS:
            return replace(view, warnings={**view.warnings, POOL_TOO_SMALL: describe_spent_pool(self._quorum)})
        return view

    def status(self, view: View) -> DeviceReport:
        """Returns the field ``devices`` of ``/status``."""
        key = (view.phase, view.reason, view.round, self.handover_until, self._clock() // STATUS_SECONDS)
        if key != self._status_key:
            self._status_key = key
            self._status = DeviceReport(
                connected=view.connected,
                resting=self.count_resting(),
                next_return=_date(self.next_return()),
                handover_until=_date(self.handover_until),
                certificate_expiry=_date(self.certificate_expiry()),
            )
        return self._status


def read_saved(folder: Path) -> dict[str, Any]:
    """Returns the content of `FILE`. Without a readable file, the counts and the handover start anew."""
    try:
        saved = json.loads((folder / FILE).read_bytes())
    except OSError, ValueError:
        return {}
    return saved if isinstance(saved, dict) else {}


def _date(at: float | None) -> str | None:
    return None if at is None else time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(at))
