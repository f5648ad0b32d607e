"""Adds up how long a silo's clients have run, trained and evaluated for one job. None of this goes to the hub.

The totals are in the client's state, so they outlast its restarts and do not depend on a running agent.
"""

import asyncio
import contextlib
import json
import logging
import math
import time
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Literal, NamedTuple

from umbel.common import files

log = logging.getLogger("umbel.client")

FILE = "time-totals.json"
SAVE_SECONDS = 60.0  # a client that is killed loses at most this much of its time
MAX_FILE_BYTES = 4096

Activity = Literal["ran", "trained", "evaluated"]


class TimeTotals(NamedTuple):
    """The number of a client's starts, and its seconds over all of them. ``ran`` includes the other two."""

    starts: int = 0
    ran: float = 0.0
    trained: float = 0.0
    evaluated: float = 0.0


def parse(content: bytes) -> TimeTotals | None:
    """Reads the totals from the first line. The job's code can write to the file, so anything else counts as None."""
    try:
        fields = json.loads(content.partition(b"\n")[0])
        seconds = [float(fields[name]) for name in ("ran", "trained", "evaluated")]
        starts = int(fields["starts"])
    except ValueError, TypeError, KeyError, OverflowError, RecursionError:
        return None
    return TimeTotals(starts, *seconds) if all(0 <= value < math.inf for value in seconds) else None


class Timekeeper:
    """Adds one start of a client to the totals in ``state``."""

    def __init__(self, state: Path, clock: Callable[[], float] = time.monotonic) -> None:
        self._path = state / FILE
        self._clock = clock
        self._totals = TimeTotals()
        self._since: dict[Activity, float] = {}  # for each running activity, the time up to which it is counted
        self._has_warned = False

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Counts the block as one start. The totals are saved at its beginning, at its end, and every minute."""
        with contextlib.suppress(OSError), self._path.open("rb") as file:
            self._totals = parse(file.read(MAX_FILE_BYTES)) or TimeTotals()
        self._totals = self._totals._replace(starts=self._totals.starts + 1)
        self.save()
        saving = asyncio.create_task(self._keep_saving())
        try:
            with self.measuring("ran"):
                yield
        finally:
            saving.cancel()
            self.save()

    @contextlib.contextmanager
    def measuring(self, activity: Activity) -> Iterator[None]:
        self._count_until_now()
        self._since[activity] = self._clock()
        try:
            yield
        finally:
            self._count_until_now()
            self._since.pop(activity, None)

    def save(self) -> None:
        self._count_until_now()
        try:
            files.replace(self._path, json.dumps(self._totals._asdict()).encode() + b"\n")
        except OSError as error:
            if not self._has_warned:
                log.warning("%s cannot be written, so the job's times may be too low: %s", self._path, error.strerror)
            self._has_warned = True

    def _count_until_now(self) -> None:
        now = self._clock()
        for activity, since in self._since.items():
            self._totals = self._totals._replace(**{activity: getattr(self._totals, activity) + now - since})
            self._since[activity] = now

    async def _keep_saving(self) -> None:
        while True:
            await asyncio.sleep(SAVE_SECONDS)
            self.save()
