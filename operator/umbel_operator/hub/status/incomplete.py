"""Builds the status of a job that cannot be planned: it waits for its silos or an earlier job, or is invalid. Pure."""

from dataclasses import replace

from umbel.status import job_reasons as reasons
from umbel_operator.api.conditions import Condition, timestamp
from umbel_operator.api.job_status import FederatedJobStatus
from umbel_operator.hub.planning.job_stage import APPLY_AGAIN
from umbel_operator.hub.status.writes import without_types


def waiting_status(
    before: FederatedJobStatus, generation: int, reason: str, message: str, *, is_suspended: bool, now: float
) -> FederatedJobStatus:
    """Returns the status of a job that cannot begin yet. It gets no startTime, because its deadline does not run."""
    if is_suspended:
        current = [
            Condition(reasons.PROGRESSING, "False", reasons.SUSPENDED, message),
            Condition(reasons.SUSPENDED, "True", reasons.SUSPENDED, "spec.suspend is set"),
        ]
    else:
        current = [Condition(reasons.PROGRESSING, "True", reason, message)]
    conditions = before.stamp(current, generation, now)
    return replace(before, observed_generation=generation, conditions=conditions, refusal="")


def mismatch_status(
    before: FederatedJobStatus, kept: FederatedJobStatus, generation: int, message: str, now: float
) -> FederatedJobStatus:
    """Returns ``kept`` with the conditions of a job that needs a newer operator."""
    types = (reasons.PROGRESSING, reasons.SPEC_ACCEPTED)
    refusals = [Condition(type_, "False", reasons.VERSION_MISMATCH, message) for type_ in types]
    conditions = (*before.stamp(refusals, generation, now), *without_types(kept.conditions, refusals))
    return replace(kept, observed_generation=generation, conditions=conditions, refusal="")


def with_rejected_edit(
    before: FederatedJobStatus, after: FederatedJobStatus, generation: int, refusal: Condition, now: float
) -> FederatedJobStatus:
    """Adds the condition SpecAccepted to the status of a job that continues with its earlier spec."""
    conditions = (*without_types(after.conditions, [refusal]), *before.stamp([refusal], generation, now))
    return replace(after, observed_generation=generation, conditions=conditions)


def invalid_status(before: FederatedJobStatus, generation: int, fault: str, now: float) -> FederatedJobStatus:
    """Returns the status of a job that fails before it has begun."""
    failed = [
        Condition(reasons.PROGRESSING, "False", reasons.FAILED, f"{reasons.INVALID_SPEC}; {APPLY_AGAIN}"),
        Condition(reasons.FAILED, "True", reasons.INVALID_SPEC, fault),
    ]
    conditions = before.stamp(failed, generation, now)
    return FederatedJobStatus(observed_generation=generation, conditions=conditions, completion_time=timestamp(now))
