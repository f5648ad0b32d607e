"""Turns a server's countdowns into the open round's deadline and the job's expected end. Pure.

The countdowns differ in every answer, and jump when the last update has arrived. The times must do neither: each change
is a write of the job's status, and would tell its readers when the slowest silo has answered. So they are taken once
when a round opens, and again only when the job has been edited.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

COUNTDOWNS = ("secondsToDeadline", "secondsToEnd")  # fields of the server's /status
JITTER_SECONDS = 10.0  # two readings of one deadline differ by less, since a request for the status ends after 3 s


@dataclass(frozen=True, slots=True)
class RoundTimes:
    """When the open round's training has to end, and when the job will probably end. Unix times; None if unknown.

    ``stage``: the server epoch, the last released attempt and the total of rounds for which they were taken.
    """

    deadline: float | None = None
    expected_end: float | None = None
    stage: tuple[object, ...] = ()


def update_round_times(before: RoundTimes, status: Mapping[str, Any], now: float) -> RoundTimes:
    """``status``: the answer that the server has given at the Unix time ``now``."""
    released = [(entry["round"], entry["attempt"]) for entry in status.get("history", [])[-1:]]
    stage = (status.get("epoch"), *released, status.get("total"))
    to_deadline, to_end = (status.get(name) for name in COUNTDOWNS)
    deadline = now + to_deadline if to_deadline is not None and status.get("phase") == "Training" else None
    if stage == before.stage and (deadline is None or is_same_time(deadline, before.deadline)):
        return before
    return RoundTimes(deadline, None if to_end is None else now + to_end, stage)


def is_same_time(one: float, other: float | None) -> bool:
    return other is not None and abs(one - other) < JITTER_SECONDS
