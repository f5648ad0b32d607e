"""How long the first round waits for members that are starting."""

import math

from umbel.common.contracts.image_pull import PULLING_SECONDS
from umbel.rounds.events import StartingChanged

# It does not depend on the job's timeouts, because a client starts no slower in a job with long rounds.
STARTING_SECONDS = 600.0


class StartingWait:
    """Members get ten minutes to join. A pull gets two hours, and the ten minutes then begin at its end.

    Attributes:
        since: When the members became known.
    """

    def __init__(self, now: float) -> None:
        self.since = now
        self.report = StartingChanged(frozenset())
        self._pulled_at = -math.inf
        self._pulling_since = -math.inf  # a pull may follow hours in a queue

    def take_report(self, report: StartingChanged, now: float) -> None:
        if self.report.is_pulling and now < self._pulls_until:
            self._pulled_at = now
        if report.is_pulling and not self.report.is_pulling:
            self._pulling_since = now
        self.report = report

    @property
    def _pulls_until(self) -> float:
        return max(self.since, self._pulling_since) + PULLING_SECONDS

    @property
    def until(self) -> float:
        loaded_at = max(self.since, self._pulled_at) + STARTING_SECONDS
        return max(loaded_at, self._pulls_until) if self.report.is_pulling else loaded_at

    def describe(self) -> str:
        if self.report.is_pulling:
            return "round 1 waits up to two hours for those that are pulling the image or moving to a new pod"
        return "those that are starting get up to ten minutes"
