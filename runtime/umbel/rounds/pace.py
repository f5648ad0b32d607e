"""Measures how long rounds take, to tell when the job will end."""

import statistics
from dataclasses import dataclass, field

RECENT_ROUNDS = 5
ROUNDS_TO_JUDGE = 2  # the first one also loads data and compiles code
LAST_SHARE = 0.25  # of the job's deadline


@dataclass(slots=True)
class RoundPace:
    """The active seconds of the latest rounds, each from its opening to the end of its evaluation.

    Waits for queued silos are not part of these, but are added up in ``queue_seconds``. They are long and rare, so a
    median would miss them.
    """

    durations: list[float] = field(default_factory=list)
    queue_seconds: float = 0.0

    def note_round(self, seconds: float) -> None:
        self.durations = [*self.durations, round(seconds, 3)][-RECENT_ROUNDS:]

    @property
    def seconds_per_round(self) -> float | None:
        """The median, so that neither an outage nor the slow start of round 1 decides. None before the first round."""
        return statistics.median_low(self.durations) if self.durations else None

    def overruns(self, seconds_to_end: float, active: float, deadline: float, *, may_end_early: bool) -> bool:
        """Whether to warn that the job will reach its ``deadline``, after ``active`` seconds so far.

        If the job ``may_end_early``, its total is only a cap, and nobody knows how many rounds it needs. Then the
        warning comes in the last quarter of the time.
        """
        if len(self.durations) < ROUNDS_TO_JUDGE or active + seconds_to_end <= deadline:
            return False
        return not may_end_early or deadline - active <= LAST_SHARE * deadline
