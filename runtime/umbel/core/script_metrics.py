"""The pooled metrics that scripts get back from `report`, and those of a closing round.

A closing round that leaves the model unchanged evaluates the same model a second time, usually on a test set. It adds
new metric names, and the names of the round before keep their values.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from umbel.aggregation.release import ReleasedMetrics
from umbel.core.round_record import RoundRecord

# The values of `RoundRecord.closing`.
CHANGED = "Changed"
UNCHANGED = "Unchanged"


class PublishedMetrics:
    """The values that the server sends to scripts with each task.

    Args:
        saved: The coordinator's saved state, or {} for a new job.

    Attributes:
        values: The last value of each metric. After a closing round it has only that round's new values, so that a
            script cannot mistake a validation result for that of its test set.
    """

    def __init__(self, saved: Mapping[str, Any]) -> None:
        self.values: Mapping[str, float] = saved.get("published", {})
        evaluated = [record for record in saved.get("board", {}).get("rounds", ()) if record["evaluate"]]
        self._previous: Mapping[str, Any] = evaluated[-1] if evaluated else {}

    def add(self, record: RoundRecord, released: ReleasedMetrics) -> ReleasedMetrics:
        """Takes in an evaluation that is stored in ``record``, and returns the part that may decide anything."""
        if not record.closing:
            self.values = {**self.values, **released.values}
            self._previous = record.to_json()
            return released
        if record.closing == UNCHANGED and released.values and self._previous.get("round") == record.round - 1:
            kept = self._previous["evaluate"]
            record.kept_metrics = sorted(kept)
            record.evaluate = {**record.evaluate, **kept}
            new_details = {name: details for name, details in record.pooled.items() if name not in kept}
            record.pooled = {**new_details, **self._previous.get("pooled", {})}
            released = replace(
                released, values={name: value for name, value in released.values.items() if name not in kept}
            )
        self.values = dict(released.values)
        return released
