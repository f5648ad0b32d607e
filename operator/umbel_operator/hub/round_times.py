"""Turns a server's countdowns into the open round's deadline and the job's expected end. Pure.

The countdowns differ in every answer, and jump when the last update has arrived. The times must do neither: each change
is a write of the job's status, and would tell its readers when the slowest silo has answered. So they are taken once
when a round opens, and again only when the job has been edited, or has waited for queued silos.
"""

from dataclasses import dataclass

from umbel.common.contracts import job_states
from umbel.rounds.reasons import WAITING_FOR_QUEUED_SILOS
from umbel.status.server import ReleasedRound, ServerStatus

JITTER_SECONDS = 10.0  # two readings of one deadline differ by less, since a request for the status ends after 3 s


@dataclass(frozen=True, slots=True)
class RoundTimes:
    """The deadline of the open round and the expected end of the job, as Unix times. None means unknown.

    Attributes:
        deadline: When the open round's training has to end.
        stage: The server epoch, the last released attempt and the total of rounds for which the times were computed,
            and whether the round was waiting for queued silos.
    """

    deadline: float | None = None
    expected_end: float | None = None
    stage: tuple[object, ...] = ()


def update_round_times(before: RoundTimes, status: ServerStatus[ReleasedRound], now: float) -> RoundTimes:
    """Returns new times if the job's stage or the round's deadline has changed, and otherwise ``before``.

    Args:
        status: The answer that the server gave at the Unix time ``now``.
    """
    released = [(entry.round, entry.attempt) for entry in status.history[-1:]]
    stage = (status.epoch, *released, status.total, status.reason == WAITING_FOR_QUEUED_SILOS)
    to_deadline, to_end = status.seconds_to_deadline, status.seconds_to_end
    deadline = now + to_deadline if to_deadline is not None and status.phase == job_states.TRAINING else None
    if stage == before.stage and (deadline is None or is_same_time(deadline, before.deadline)):
        return before
    return RoundTimes(deadline, None if to_end is None else now + to_end, stage)


def is_same_time(one: float, other: float | None) -> bool:
    return other is not None and abs(one - other) < JITTER_SECONDS
