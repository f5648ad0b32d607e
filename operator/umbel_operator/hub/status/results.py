"""Copies the results that a job's server has released into the job's status. Pure."""

from collections.abc import Mapping

from umbel.job import FederatedJob
from umbel.status import job_reasons as reasons
from umbel.status.server import ReleasedRound
from umbel_operator.api import names
from umbel_operator.api.conditions import timestamp
from umbel_operator.api.job_results import (
    HISTORY_ROUNDS,
    BestModelStatus,
    CurvePoint,
    EvaluationCounts,
    Gain,
    HistoryEntry,
    MemberCounts,
    MetricEntry,
    ModelStatus,
    Values,
)
from umbel_operator.api.job_status import FederatedJobStatus
from umbel_operator.api.parts import read_part
from umbel_operator.hub.manifests.common import JobIdentity
from umbel_operator.hub.observed import ReportedStatus
from umbel_operator.hub.planning.job_stage import JobStage
from umbel_operator.hub.status.rounds import last_committed

MOUNT = "/state/"  # where the server's pod has the model volume


def build_history(answer: ReportedStatus) -> tuple[HistoryEntry, ...]:
    return tuple(map(_build_attempt, answer.history[-HISTORY_ROUNDS:]))


def _build_attempt(entry: ReleasedRound) -> HistoryEntry:
    evaluation = entry.evaluation
    return HistoryEntry(
        round=entry.round,
        attempt=entry.attempt,
        outcome=entry.outcome,
        reason=entry.reason,
        excused=entry.excused,
        restored_round=entry.restored_round,
        started=timestamp(entry.started),
        seconds=entry.seconds,
        members=MemberCounts(
            invited=entry.invited,
            full=entry.full,
            partial=entry.partial,
            declined=entry.declined,
            timed_out=entry.timed_out,
            lost=entry.lost,
            absent=entry.absent or None,
            rejected=entry.rejected,
        ),
        examples=entry.examples,
        evaluation=EvaluationCounts(evaluation.get("silos"), evaluation.get("missing"), evaluation.get("examples")),
        update_norm=entry.update_norm,
        metrics=_list_metrics(train=entry.train, evaluate=entry.evaluate),
        noise=entry.noise or {},
        withheld=entry.withheld,
        clipped=_count_clipped(entry.clipped),
        bytes_up=entry.bytes_up,
        bytes_down=entry.bytes_down,
    )


def _count_clipped(phases: Mapping[str, Mapping[str, int]]) -> dict[str, int]:
    """Returns how many values of each metric were clipped, in training and evaluation together."""
    metrics = {name for counts in phases.values() for name in counts}
    return {name: sum(counts.get(name, 0) for counts in phases.values()) for name in sorted(metrics)}


def latest_metrics(job: FederatedJob, answer: ReportedStatus) -> tuple[MetricEntry, ...]:
    """Returns the newest values. Those of test silos count only if the job has no others."""
    if job.spec.only_evaluates and answer.history:
        external = answer.history[-1].external
        return _list_metrics(evaluate=external.metrics) if external else ()
    return _list_metrics(train=answer.metrics.train, evaluate=answer.metrics.evaluate)


def initial_metrics(answer: ReportedStatus) -> tuple[MetricEntry, ...]:
    return _list_metrics(evaluate=answer.initial.evaluate) if answer.initial else ()


def _list_metrics(**phases: Values) -> tuple[MetricEntry, ...]:
    return tuple(
        MetricEntry(name, phase, value) for phase in sorted(phases) for name, value in sorted(phases[phase].items())
    )


def build_gains(answer: ReportedStatus) -> tuple[Gain, ...]:
    """Reads the gains, which the server reports in their stored form."""
    return read_part(FederatedJobStatus, {"gains": list(answer.gains)})[0].gains if answer.gains else ()


def build_curve(answer: ReportedStatus) -> tuple[CurvePoint, ...]:
    return tuple(CurvePoint(point.round, point.train or {}, point.evaluate or {}) for point in answer.curve)


def released_model(
    identity: JobIdentity, job: FederatedJob, answer: ReportedStatus, stage: JobStage, before: ModelStatus | None
) -> ModelStatus | None:
    """Returns where the newest released model is; None if there is none, or if that is not known."""
    if stage.outcome is not None and stage.outcome.reason == reasons.SERVER_EXITED:
        return None  # the model that the server reported last must not pass for the final one
    model = answer.model
    if model is None or model.round != last_committed(answer, model.round):
        return before  # the model's round is not released yet
    best = None
    if kept := model.best:
        best = BestModelStatus(kept.round, kept.digest, kept.path.removeprefix(MOUNT), kept.metric, kept.value)
    return ModelStatus(
        round=model.round,
        digest=model.digest,
        path=model.path.removeprefix(MOUNT),
        volume=names.model_volume(identity.name, identity.uid),
        best=best,
        uri=job.spec.model.output.uri if answer.output and answer.output.written else "",
    )
