"""The values of the operator's metrics about one job, read from its spec and status. They name no silo. Pure."""

from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from typing import Any

from umbel.aggregation.release import MISSING_SILO, UNDECLARED
from umbel.common.contracts import failure_codes
from umbel.common.contracts.failure_report import REASONS
from umbel.manifest.checks.programs import runs_program
from umbel.rounds import reasons as rounds
from umbel.rounds.warnings import SILOS_MISSING
from umbel.status import job_reasons as reasons
from umbel_operator.api.conditions import seconds
from umbel_operator.api.job_results import HistoryEntry
from umbel_operator.api.job_status import NO_SILOS, FederatedJobStatus, StatusSummary
from umbel_operator.api.stored_status import learning_curve, read_status, read_summary
from umbel_operator.hub.observed import Object
from umbel_operator.service.metrics import (
    FAILURES,
    MAX_CURVE_SERIES,
    MAX_JOBS,
    NOT_READY,
    OTHER,
    PHASES,
    POINTS,
    STAGES,
    WAITING,
    WRONG_RESULT,
    MetricValues,
)

NOBODYS_FAULT = (rounds.SUSPENDED, rounds.JOB_ENDED, rounds.TOTAL_LOWERED)  # not always marked as excused
ENDED = (reasons.COMPLETE, reasons.FAILED)

Key = tuple[str, tuple[str, ...]]


class JobFigures:
    """The metrics of one version of a job. Each is computed once, because most jobs rarely change.

    Args:
        certificates: The Unix times at which the certificates of the job's silos expire.
    """

    def __init__(self, obj: Object, certificates: Iterable[float] = ()) -> None:
        status = read_summary(obj)
        self.obj = obj
        self.certificates = list(certificates)
        self.phase = _phase(status)
        self.ended_at = seconds(status.completion_time) if status.completion_time else float("inf")

    @cached_property
    def values(self) -> MetricValues:
        return job_metrics(self.obj, self.certificates)

    @cached_property
    def curve(self) -> MetricValues:
        return dict(_curve(read_status(self.obj)))

    def renewed(self, obj: Object, certificates: list[float]) -> JobFigures:
        """Returns the figures of the job's current version."""
        return self if obj is self.obj and certificates == self.certificates else JobFigures(obj, certificates)


def _phase(status: StatusSummary) -> str:
    for type_ in (*ENDED, reasons.SUSPENDED):
        if status.condition(type_).is_true:
            return type_
    return reasons.PROGRESSING


def listed(jobs: Iterable[JobFigures]) -> tuple[list[JobFigures], int]:
    """Returns the jobs that have metrics of their own, and the number of the others. Running jobs come first, then
    those that ended last."""
    newest_first = sorted(jobs, key=lambda job: job.ended_at, reverse=True)
    return newest_first[:MAX_JOBS], max(0, len(newest_first) - MAX_JOBS)


def job_metrics(obj: Object, certificates: Iterable[float]) -> MetricValues:
    """Returns the values of the metrics about one FederatedJob.

    Args:
        certificates: The Unix times at which the certificates of the job's silos expire.
    """
    return dict(_figures(obj, list(certificates)))


def _figures(obj: Object, certificates: list[float]) -> Iterator[tuple[Key, float]]:
    spec = obj["spec"]
    status = read_status(obj)
    now_in = _phase(status)
    yield from _one_hot("fl_federatedjob_status_phase", PHASES, now_in)
    waits = status.condition(reasons.PROGRESSING).reason
    if waits == reasons.WRITE_REFUSED and not status.condition(reasons.RECONCILED):
        waits = reasons.WAITING_FOR_SILOS  # refused FederatedClients fail no reconcile, so no other alert would fire
    yield from _one_hot("fl_federatedjob_waiting", WAITING, waits)
    failure = status.condition(reasons.FAILED).reason if now_in == reasons.FAILED else None
    failure = WRONG_RESULT if failure in failure_codes.CODES else failure
    known = failure if failure in FAILURES else failure and OTHER
    yield from _one_hot("fl_federatedjob_failed", FAILURES, known)
    yield from _rounds(spec, status)
    yield from _times(spec, status)
    if waits not in reasons.WAITS:  # otherwise server and clients are stopped on purpose, which must fire no alert
        yield _without_labels("server_ready"), float(status.condition(reasons.SERVER_READY).is_true)
        if certificates and now_in not in ENDED:
            yield _without_labels("certificate_earliest_expiry_timestamp_seconds"), min(certificates)
    yield from _silos(status, ended=now_in in ENDED)
    yield from _model(status)
    yield from _privacy(spec, status)
    yield from _last_rounds(status.history)


def _without_labels(name: str) -> Key:
    return f"fl_federatedjob_{name}", ()


def _one_hot(name: str, values: Iterable[str], which: str | None) -> Iterator[tuple[Key, float]]:
    for value in values:
        yield (name, (value,)), float(value == which)


def _silos(status: FederatedJobStatus, *, ended: bool) -> Iterator[tuple[Key, float]]:
    silos = status.silos
    if silos != NO_SILOS:
        yield ("fl_federatedjob_silos", ("ready",)), silos.ready
        yield ("fl_federatedjob_silos", ("not_ready",)), silos.total - silos.ready
    not_ready = {} if ended else status.silos_not_ready
    for cause in NOT_READY:
        yield ("fl_federatedjob_silos_not_ready", (cause,)), not_ready.get(cause, 0)
    failures = [row.failure for row in silos.rows]
    for reason in REASONS:
        yield ("fl_federatedjob_silos_failing", (reason,)), failures.count(reason)


def _rounds(spec: Mapping[str, Any], status: FederatedJobStatus) -> Iterator[tuple[Key, float]]:
    history = status.history
    yield _without_labels("round"), status.round.number
    total = (spec.get("rounds") or {}).get("total") if status.round.total is None else status.round.total
    if total is not None and not runs_program(spec):  # a program's total is only the field's default
        yield _without_labels("rounds_target"), total
    yield _without_labels("rounds_abandoned_in_a_row"), abandoned_in_a_row(history)
    yield _without_labels("rounds_withheld_in_a_row"), withheld_in_a_row(history)
    yield _without_labels("rounds_lack_silos"), float(SILOS_MISSING in status.warnings)


def abandoned_in_a_row(history: Iterable[HistoryEntry]) -> int:
    """Counts the attempts since the last committed round that count as abandoned."""
    count = 0
    for entry in history:
        if entry.committed:
            count = 0
        elif not entry.excused and entry.reason not in NOBODYS_FAULT:
            count += 1
    return count


def withheld_in_a_row(history: Iterable[HistoryEntry]) -> int:
    """Counts the last committed rounds that each withheld a declared metric. Missing silos have their own alert."""
    count = 0
    for entry in history:
        if entry.committed:
            withheld = {reason for reason, number in entry.withheld.items() if number}
            count = count + 1 if withheld - {UNDECLARED, MISSING_SILO} else 0
    return count


def _times(spec: Mapping[str, Any], status: FederatedJobStatus) -> Iterator[tuple[Key, float]]:
    if status.start_time:
        started = seconds(status.start_time)
        yield _without_labels("start_timestamp_seconds"), started
        if "activeDeadlineSeconds" in spec and not status.completion_time:
            yield _without_labels("deadline_timestamp_seconds"), started + spec["activeDeadlineSeconds"]
    if status.completion_time:
        yield _without_labels("completion_timestamp_seconds"), seconds(status.completion_time)


def _model(status: FederatedJobStatus) -> Iterator[tuple[Key, float]]:
    for entry in status.metrics:
        if entry.name == "loss":
            yield ("fl_federatedjob_model_loss", (entry.phase,)), entry.value
        else:
            yield ("fl_federatedjob_model_metric", (entry.phase, entry.name)), entry.value


def _privacy(spec: Mapping[str, Any], status: FederatedJobStatus) -> Iterator[tuple[Key, float]]:
    budget = ((spec.get("privacy") or {}).get("differentialPrivacy") or {}).get("epsilon")
    if budget is not None:
        yield _without_labels("privacy_epsilon_budget"), budget
    spent = status.privacy.epsilon
    if spent is not None:
        yield _without_labels("privacy_epsilon"), spent


def _last_rounds(history: tuple[HistoryEntry, ...]) -> Iterator[tuple[Key, float]]:
    """Yields the metrics about the latest rounds in the history.

    A restarted server may release an evaluation in a record of its own, to which nobody was invited.
    """
    attempts = [entry.members for entry in history if entry.members.invited]
    for stage in STAGES if attempts else ():
        yield ("fl_federatedjob_round_clients", (stage,)), getattr(attempts[-1], stage) or 0
    committed = {entry.round for entry in history if entry.committed}
    if committed:
        steps = (step for entry in history for step in entry.seconds.items())
        worked = sum(duration for name, duration in steps if name != "gather")
        yield _without_labels("round_duration_seconds"), worked / len(committed)


def curve_metrics(jobs: Iterable[JobFigures]) -> Iterator[MetricValues]:
    """Yields the learning curve of each job. A curve is empty if it would take the number of series beyond
    `MAX_CURVE_SERIES`, so the jobs that come first have precedence."""
    left = MAX_CURVE_SERIES
    for job in jobs:
        values = job.curve if left else {}
        if len(values) > left:
            values = {}
            left = 0
        left -= len(values)
        yield values


def _curve(status: FederatedJobStatus) -> Iterator[tuple[Key, float]]:
    for place, point in zip(POINTS, learning_curve(status), strict=False):
        yield ("fl_federatedjob_curve_round", (place,)), point.round
        for measured, values in (("train", point.train), ("evaluate", point.evaluate)):
            for name, value in values.items():
                if name == "loss":
                    yield ("fl_federatedjob_curve_loss", (place, measured)), value
                else:
                    yield ("fl_federatedjob_curve_metric", (place, measured, name)), value
