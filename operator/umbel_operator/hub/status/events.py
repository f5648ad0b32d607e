"""Decides which changes of a job's status deserve a Kubernetes Event. Pure."""

from collections.abc import Iterator

from umbel.manifest.checks.risks import CONDITION as SETTINGS_AT_RISK
from umbel.status import job_reasons as reasons
from umbel.status.job_reasons import look_up_unready
from umbel_operator.api import evictions
from umbel_operator.api.conditions import Condition
from umbel_operator.api.job_status import FederatedJobStatus
from umbel_operator.hub.planning.participants import NAMED, named
from umbel_operator.hub.planning.plan import RecordEvent

ANNOUNCED = (reasons.COMPLETE, reasons.SUSPENDED, reasons.SERVER_READY, reasons.SILOS_READY, reasons.FINAL_MODEL_MISSED)
WARNINGS = (reasons.FAILED, SETTINGS_AT_RISK, reasons.SILOS_FAILING, reasons.SILOS_MISSING)


def find_events(before: FederatedJobStatus, after: FederatedJobStatus) -> Iterator[RecordEvent]:
    """Yields an Event for each condition that has changed, for each new warning, and if finished rounds were lost."""
    had, has = before.round.number, after.round.number
    if has < had:
        lost = f"{had} rounds had been committed, and the server has {has}: its volume was replaced"
        yield RecordEvent("Warning", reasons.PROGRESS_LOST, lost)
    for condition in after.conditions:
        if condition.reason == reasons.SOME_NOT_READY:
            yield from _report_silos(before, after, condition)
        elif condition.reason != reasons.SERVER_NOT_ANSWERING or not after.completion_time:  # it needs no more answers
            yield from _report_condition(before.condition(condition.type), condition)
    for code, text in after.warnings.items():
        if code not in before.warnings:
            yield RecordEvent("Warning", reasons.TRAINING_WARNING, text)


def is_stalling(condition: Condition) -> bool:
    """Whether the condition reports a refused write or a rejected edit. A longer deadline only waits for approvals."""
    if condition.type == reasons.SPEC_ACCEPTED:
        return condition.reason != reasons.DEADLINE_NOT_APPROVED
    return (condition.type, condition.reason) == (reasons.PROGRESSING, reasons.WRITE_REFUSED)


def _is_quiet(condition: Condition) -> bool:
    """A job that starts, waits, ends or is suspended deserves no Event for the conditions that become false with it."""
    has_event = condition.reason != reasons.RECOVERED and look_up_unready(condition.reason).concerns_author
    return not condition.is_true and not has_event


def _report_condition(was: Condition, now: Condition) -> Iterator[RecordEvent]:
    has_changed = (was.status, was.reason) != (now.status, now.reason)
    if is_stalling(now) or (now.type == reasons.OUTPUT_WRITTEN and now.is_false):
        if has_changed or was.message != now.message:
            yield RecordEvent("Warning", now.reason, now.message)
    elif has_changed and now.type == reasons.ADMITTED and now.reason in reasons.WAITS:
        yield RecordEvent("Normal", now.reason, now.message)
    elif has_changed and now.type in (*ANNOUNCED, *WARNINGS) and not _is_quiet(now):
        is_warning = now.type in WARNINGS or (
            now.is_false and now.type != reasons.SUSPENDED and now.reason not in evictions.WAITS
        )
        name = now.type if now.is_true else now.reason
        yield RecordEvent("Warning" if is_warning else "Normal", name, now.message or now.reason)


def _report_silos(
    before: FederatedJobStatus, after: FederatedJobStatus, silos_ready: Condition
) -> Iterator[RecordEvent]:
    """Reports that a client has stopped, or that a silo has another problem than before.

    One problem may replace another, as when an evicted pod is then refused by a quota.
    """
    was = before.condition(silos_ready.type)
    if not was or after.completion_time or after.only_queued:  # without `was`, the silos have had no time to answer
        return
    known = {(row.name, row.problem) for row in before.silos.rows}
    new = [row for row in after.silos.rows if row.problem and (row.name, row.problem) not in known]
    if new and after.silos.total - after.silos.ready > NAMED:  # the condition's message may not name them
        yield RecordEvent("Warning", silos_ready.reason, named([f"{row.name}: {row.problem}" for row in new]))
    elif new or was.is_true:
        yield RecordEvent("Warning", silos_ready.reason, silos_ready.message)
