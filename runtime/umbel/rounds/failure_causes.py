"""Explains to the user why an attempt failed: how many silos had which problem, and what to do. It names no silo."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from umbel.common.failure import DATA, MEMORY
from umbel.job import FederatedJob
from umbel.rounds.actions import RoundOutcomes
from umbel.rounds.attempt import Attempt, MemberProgress

DECLINED = {  # by the protocol's names of the reasons
    MEMORY: "the client ran out of memory: use smaller batches, or give it more memory",
    DATA: "the data does not fit the job: see the client's log",
    "DECLINE_ERROR": "the client's code raised, or returned what cannot be sent: see the client's log",
    "DECLINE_UNSUPPORTED": "the client cannot do what the job asks for: see its log",
    "DECLINE_NOT_ELIGIBLE": "the silo's eligibility rules do not allow it now",
    "DECLINE_BUDGET_SPENT": "the privacy budget was spent",
    "DECLINE_OUT_OF_RANGE": "the update was not finite, or beyond limits.maxAbs: lower the learning rate, or raise it",
    "DECLINE_DONE": "the script had ended",
    "NO_MASKS": "the client did not agree on masks in time, or refused its peers or the job's terms: see its log",
}


def failure_causes(job: FederatedJob, attempt: Attempt, outcomes: RoundOutcomes) -> str:
    """Returns text like ``in 2 silos …; in 1 silo …``; empty if no member of the cohort failed."""
    return "; ".join(
        f"in {count} silo{'' if count == 1 else 's'} {cause}" for count, cause in _causes(job, attempt, outcomes)
    )


def _causes(job: FederatedJob, attempt: Attempt, outcomes: RoundOutcomes) -> Iterator[tuple[int, str]]:
    declined = Counter(
        member.reason for member in attempt.cohort.values() if member.progress is MemberProgress.DECLINED
    )
    for reason, count in sorted(declined.items()):
        yield count, DECLINED.get(reason, "the client declined")
    for reason, count in sorted(outcomes.rejected.items()):
        limit = f", beyond limits.maxAbs {job.spec.limits.max_abs:g}" if reason == "OUT_OF_RANGE" else ""
        yield count, f"the update was refused: {reason}{limit}"
    if outcomes.timed_out:
        seconds = job.spec.rounds.timeout_seconds
        yield outcomes.timed_out, f"the training or a transfer was not done in {seconds} s: raise rounds.timeoutSeconds"
    if outcomes.lost:
        yield outcomes.lost, "the client was gone"
