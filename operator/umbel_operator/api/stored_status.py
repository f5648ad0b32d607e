"""Reads the status of a FederatedJob, as any release has stored it. No function here raises on a malformed status."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from umbel.common.contracts import job_states
from umbel.server.curve import curve_of
from umbel.status import decoder, job_reasons
from umbel_operator.api.conditions import Condition, HasConditions
from umbel_operator.api.job_results import CurvePoint, HistoryEntry
from umbel_operator.api.job_status import FederatedJobStatus, StatusSummary
from umbel_operator.api.parts import keys_of, read_part


def read_summary(job: Mapping[str, Any]) -> StatusSummary:
    """Reads the small fields of a job's status."""
    return read_part(StatusSummary, job.get("status"))[0]


def read_status(job: Mapping[str, Any]) -> FederatedJobStatus:
    """Reads a job's status. One of an earlier release gets the codes that it has only in its messages."""
    stored = job.get("status")
    status, malformed = read_part(FederatedJobStatus, stored)
    fields = stored if isinstance(stored, Mapping) else {}
    unknown = {key: fields[key] for key in sorted(fields.keys() - keys_of(FederatedJobStatus))}
    if malformed or unknown:
        status = replace(status, malformed=malformed, unknown=unknown)
    return status if "formatVersion" in fields or not status.conditions else _add_codes(status)


def _add_codes(status: FederatedJobStatus) -> FederatedJobStatus:
    unready = {} if status.completion_time else decoder.find_unready_silos(status.condition("SilosReady").message)
    rows = tuple(row.with_problem(unready.get(row.name, "")) for row in status.silos.rows)
    return replace(
        status,
        silos=replace(status.silos, rows=rows),
        refusal=decoder.find_refusal(status.condition("Progressing").message, status.condition("Failed").message),
        end_warnings=decoder.find_end_warnings(status.condition(job_states.COMPLETE).message),
    )


def state_of(status: HasConditions) -> str:
    """Returns Complete or Failed for a job that has ended, and otherwise the reason of Progressing."""
    condition = state_condition(status)
    return condition.type if condition.type in job_states.ENDED else condition.reason or job_reasons.PENDING


def state_condition(status: HasConditions) -> Condition:
    """Returns the condition that explains the job's state."""
    endings = (status.condition(type_) for type_ in job_states.ENDED)
    return next((ending for ending in endings if ending.is_true), status.condition(job_reasons.PROGRESSING))


def learning_curve(status: FederatedJobStatus) -> tuple[CurvePoint, ...]:
    """Returns ``status.curve``. Up to 0.2, a status had only its last rounds."""
    return status.curve or tuple(CurvePoint(**point) for point in curve_of(map(_as_record, status.history)))


def _as_record(attempt: HistoryEntry) -> dict[str, Any]:
    record: dict[str, Any] = {"round": attempt.round}
    for metric in attempt.metrics:
        record.setdefault(metric.phase, {})[metric.name] = metric.value
    return record


def training_warnings(status: FederatedJobStatus) -> Mapping[str, str]:
    """Returns ``status.warnings``. Up to 0.5, only the condition had them."""
    return status.warnings or decoder.find_training_warnings(status.condition("TrainingWarning").message)
