"""Adds up how long a job's clients have waited in the silo's queue. None of this goes to the hub. Pure."""

import json
from dataclasses import asdict, dataclass

FILE = "queue-time.json"  # in the client's folder
ANNOTATION = "umbel.dev/queue-time"  # of the client's state volume
OPEN_WAIT_SECONDS = 60.0  # a wait that has not ended is stored again only after it has grown by this much


@dataclass(frozen=True, slots=True)
class QueueWait:
    """The wait of one Slurm job or pod, in Unix times. ``ended`` is None while it is still waiting."""

    submitted: float
    ended: float | None


@dataclass(frozen=True, slots=True)
class QueueTime:
    """The stored waits of one client. The latest is kept apart, so that observing it again does not count it twice."""

    earlier_seconds: float = 0.0
    latest_submitted: float = 0.0
    latest_seconds: float = 0.0

    @property
    def seconds(self) -> float:
        return self.earlier_seconds + self.latest_seconds

    def text(self) -> str:
        return json.dumps(asdict(self))

    @staticmethod
    def parse(text: str) -> QueueTime:
        try:
            return QueueTime(**{name: float(value) for name, value in json.loads(text).items()})
        except ValueError, TypeError, AttributeError:
            return QueueTime()


def add_wait(stored: QueueTime, wait: QueueWait, now: float) -> QueueTime | None:
    """Returns what has to be stored after this observation, or None if nothing has to."""
    if wait.submitted < stored.latest_submitted:  # an evicted pod can be listed for longer than its successor
        return None
    earlier = stored.earlier_seconds if wait.submitted == stored.latest_submitted else stored.seconds
    seconds = max(0.0, (now if wait.ended is None else wait.ended) - wait.submitted)
    updated = QueueTime(earlier, wait.submitted, seconds)
    growth = updated.seconds - stored.seconds
    needs_storing = growth >= OPEN_WAIT_SECONDS if wait.ended is None else growth != 0
    return updated if needs_storing else None
