"""What `umbel status --json` says of a job on a hub or of a local run."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Self

from umbel.common.contracts import job_states
from umbel.job import load
from umbel.report import records
from umbel.rounds.reasons import PROGRAM_COMPLETE
from umbel.runner import final_rows
from umbel.runner.directory import RunDirectory
from umbel.runner.reporting import find_warnings
from umbel.status import job_reasons as reasons
from umbel.status.decoder import split_reason
from umbel.status.silos import NONE, SiloRow
from umbel.status.warnings import RESULT_INCOMPLETE, CodedWarning, has_warning
from umbel_operator.api import names
from umbel_operator.api.job_results import MetricEntry
from umbel_operator.api.job_status import FederatedJobStatus, SiloEntry
from umbel_operator.api.stored_status import read_status, state_condition, state_of
from umbel_operator.cli.results import job_screen
from umbel_operator.hub.planning.deleted_job import find_output_error
from umbel_operator.kube import Object

UNFINISHED = "Unfinished"  # the state of a local run that is running or was stopped


@dataclass(frozen=True, slots=True)
class SiloSummary:
    """One silo of the job. Unlike `SiloRow`, it keeps a state that this release does not know."""

    name: str
    state: str
    reason: str
    category: str
    failure: str
    code: str
    exception: str
    rounds: str


@dataclass(frozen=True, slots=True)
class JobOverview:
    """The result of `umbel status JOB`."""

    name: str
    namespace: str
    uid: str
    state: str
    reason: str
    message: str
    round: int
    total_rounds: int | None
    metrics: Mapping[str, float]
    training_metrics: Mapping[str, float]
    epsilon: float | None
    output_error: str
    silos: Sequence[SiloSummary]
    warnings: Sequence[CodedWarning]
    next: str

    @property
    def has_failed(self) -> bool:
        """Whether the job or its upload has failed, or a part of its program, such as a step of an analysis."""
        is_incomplete = any(warning.code == RESULT_INCOMPLETE for warning in self.warnings)
        return self.state == job_states.FAILED or bool(self.output_error) or is_incomplete

    @classmethod
    def of_job(cls, job: Object, *, age: str = "", next_step: str = "") -> Self:
        """Summarizes a FederatedJob. See `job_screen.lines` for the arguments."""
        status = read_status(job)
        condition = state_condition(status)
        return cls(
            name=job["metadata"]["name"],
            namespace=job["metadata"]["namespace"],
            uid=names.job_uid(job),
            state=state_of(status),
            reason=condition.reason,
            message=job_screen.printable(condition.message),
            round=status.round.number,
            total_rounds=status.round.total,
            metrics=values_of(_last_metrics(job, status), "evaluate"),
            training_metrics=values_of(status.metrics, "train"),
            epsilon=status.privacy.epsilon,
            output_error=job_screen.printable(find_output_error(job)),
            silos=_summarize_silos(status.silos.rows, state_of(status), status.round.number),
            warnings=[*job_screen.find_warnings(job), *_further_warnings(status, age)],
            next=job_screen.describe_next_step(job, age=age, next_step=next_step),
        )

    @classmethod
    def of_run(cls, run: RunDirectory) -> Self:
        """Summarizes the directory of a run or a simulation. Raises CliError or JobError if it is damaged."""
        job = load(run.job)
        history = records.read(run.history)
        committed = [record for record in history if record.committed]
        number = max((record.round for record in committed), default=0)
        tested = committed[-1].external if committed and committed[-1].is_of_evaluation_job else None
        reason, message = split_reason(run.facts.reason)
        total = number if run.facts.outcome == job_states.COMPLETE else job.spec.round_cap
        warnings = [*find_warnings(run), *_program_warnings(reason, message)]
        return cls(
            name=job.metadata.name,
            namespace="",
            uid=run.facts.uid,
            state=run.facts.outcome or UNFINISHED,
            reason=reason,
            message=job_screen.printable(message),
            round=number,
            total_rounds=None if job.spec.app.program else total,
            metrics=tested.metrics if tested else _final_values(committed),
            training_metrics={name: value for record in committed for name, value in record.train.items()},
            epsilon=next((record.epsilon for record in reversed(history) if record.epsilon is not None), None),
            output_error=run.facts.output_error,
            silos=_summarize_silos(final_rows.read(run), run.facts.outcome, number),
            warnings=[replace(warning, text=job_screen.printable(warning.text)) for warning in warnings],
            next="",
        )


@dataclass(frozen=True, slots=True)
class JobList:
    """The result of `umbel status` without a job."""

    jobs: Sequence[JobOverview]


def values_of(metrics: Iterable[MetricEntry], phase: str) -> dict[str, float]:
    return {metric.name: metric.value for metric in metrics if metric.phase == phase}


def _last_metrics(job: Object, status: FederatedJobStatus) -> Sequence[MetricEntry]:
    """Returns the metrics of the last model. In a training job, ``status.metrics`` may have those of an earlier one."""
    if job_screen.only_evaluates(job):
        return status.metrics
    if state_condition(status).reason == reasons.SERVER_EXITED:
        return ()  # the status may lack the last rounds
    return job_screen.final_metrics(status)


def _final_values(committed: Sequence[records.Record]) -> dict[str, float]:
    """Like `job_screen.final_metrics`, for the committed rounds of a run's directory."""
    restored = committed[-1].restored_round if committed else 0
    earlier = [record for record in committed if restored and record.round == restored]
    return {**records.final(earlier), **records.final(committed)}


def _summarize_silos(rows: Iterable[SiloEntry | SiloRow], state: str, committed: int) -> list[SiloSummary]:
    """If a job fails before its first round, the rows have ``rounds`` only for the silos that deserve a warning."""
    default_rounds = NONE if state == job_states.FAILED and not committed else ""
    return [_summarize_silo(row, default_rounds) for row in rows]


def _summarize_silo(row: SiloEntry | SiloRow, default_rounds: str) -> SiloSummary:
    return SiloSummary(
        name=row.name,
        state=row.state,
        reason=job_screen.printable(row.reason),
        category=str(row.category or ""),
        failure=row.failure,
        code=row.code,
        exception=job_screen.printable(row.exception),
        rounds=row.rounds or default_rounds,
    )


def _further_warnings(status: FederatedJobStatus, age: str) -> Iterator[CodedWarning]:
    """Yields the warnings that the text has in other places than its list of warnings."""
    if age:
        yield CodedWarning("StatusOutdated", age)
    ending = state_condition(status)
    message = job_screen.printable(ending.message)
    yield from (CodedWarning(code, message) for code in status.end_warnings if has_warning([code]))
    yield from _program_warnings(ending.reason, message)


def _program_warnings(reason: str, message: str) -> list[CodedWarning]:
    """A Complete program has a message only if it has called ``ctx.warn``, as an analysis does for a failed step."""
    return [CodedWarning(RESULT_INCOMPLETE, message)] if reason == PROGRAM_COMPLETE and message else []
