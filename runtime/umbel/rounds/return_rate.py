"""Estimates from earlier rounds which share of the invited members will send an update."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from umbel.rounds.actions import RoundOutcomes

UNOBSERVED = 0.92  # the rate that is assumed before the first attempt
MIN_RATE = 0.05  # so that the cohort stays bounded after an outage
DECAY = 0.9  # by which the weight of all earlier attempts shrinks with each new one


@dataclass(slots=True)
class ReturnRate:
    """An estimate of the share of invited members that send an update.

    ``returned`` of ``resolved`` invited members have sent one. Earlier attempts count less.
    """

    returned: float = 0.0
    resolved: float = 0.0

    @property
    def estimate(self) -> float:
        return max(MIN_RATE, self.returned / self.resolved) if self.resolved else UNOBSERVED

    def observe(self, outcomes: RoundOutcomes) -> None:
        """Add the members whose part in the attempt ended by itself.

        A member that was still training when the goal was reached might have returned. One that fell back into a queue
        is not invited before it has left it. Neither counts.
        """
        returned = outcomes.full + outcomes.partial
        missing = (
            outcomes.declined + sum(outcomes.rejected.values()) + outcomes.timed_out + outcomes.lost - outcomes.queued
        )
        if returned + missing == 0:
            return
        self.returned = DECAY * self.returned + returned
        self.resolved = DECAY * self.resolved + returned + missing

    def to_json(self) -> dict[str, Any]:
        return {"returned": self.returned, "resolved": self.resolved}

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> ReturnRate:
        return cls(float(data["returned"]), float(data["resolved"]))
