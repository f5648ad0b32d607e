"""Shows a job on a hub as `umbel run` shows a local one, and says what it waits for."""

import time
from collections.abc import Iterator

from umbel.common.contracts.failure_report import bounded
from umbel.common.contracts.job_states import ENDED
from umbel.manifest.checks.programs import runs_program
from umbel.report import records
from umbel.rounds.reasons import PROGRAM_RUNNING
from umbel.runner.progress import Presenter, Status
from umbel.status import job_reasons as reasons
from umbel.status import silos as silo_rows
from umbel.status.job_reasons import look_up_state
from umbel.status.job_rows import FOLLOW
from umbel.status.server import COMMITTED, ServerStatus
from umbel_operator.api.conditions import MESSAGE_CHARACTERS, seconds
from umbel_operator.api.job_results import HistoryEntry
from umbel_operator.api.parts import to_json
from umbel_operator.api.stored_status import read_status, read_summary, state_condition, state_of
from umbel_operator.cli.overview import job_state
from umbel_operator.cli.results import job_screen
from umbel_operator.cli.results.job_overview import values_of
from umbel_operator.hub.planning.participants import named
from umbel_operator.kube import Object

USUAL_START_SECONDS = 30.0


class JobAsRun:
    """Passes a job's status to a presenter, with a message for each new wait and warning."""

    def __init__(self, presenter: Presenter) -> None:
        self._presenter = presenter
        self._messages: list[str] = []
        self._warnings: set[str] = set()
        self._last_round = 0
        self._starting_since: float | None = None

    def show(self, job: Object) -> None:
        state = job_state(job)
        status = to_status(job)
        if state not in ENDED:  # at the end, the command prints the warnings with the outcome
            self._warn_once(job)
            self._tell(list(self._describe_waits(job)))
        elif status.history and status.history[0].round > self._last_round + 1:
            return  # the status has only the last rounds, and the volume will give all of them
        self._last_round = max((record.round for record in status.history), default=self._last_round)
        self._presenter.show(status)

    def _warn_once(self, job: Object) -> None:
        """A failing client's warning comes and goes with its restarts."""
        for warning in job_screen.warnings(job):
            if warning not in self._warnings:
                self._warnings.add(warning)
                self._presenter.note(f"warning: {warning}")

    def _tell(self, messages: list[str]) -> None:
        for message in messages:
            if message not in self._messages:
                self._presenter.note(message)
        self._messages = messages

    def _describe_waits(self, job: Object) -> Iterator[str]:
        state = job_state(job)
        now = time.monotonic()
        self._starting_since = (self._starting_since or now) if look_up_state(state).is_start else None
        is_starting = self._starting_since is not None and now - self._starting_since < USUAL_START_SECONDS
        approvals = describe_approvals(job)
        if state != reasons.TRAINING and not is_starting:
            yield job_screen.headline(job)
            advice = job_screen.choose_advice(job)
            is_in_a_warning = advice in job_screen.list_warned_remedies(job)
            if not is_in_a_warning and advice not in (FOLLOW, look_up_state(reasons.WAITING_FOR_APPROVAL).advice):
                yield advice.replace("{job}", job["metadata"]["name"])
        absence = read_summary(job).condition(reasons.PROGRESSING).message
        if state == reasons.TRAINING and absence:
            yield bounded(absence)
        if approvals:
            yield approvals


def describe_approvals(job: Object) -> str:
    """Returns which silos have yet to approve the job, and how they do it; "" if there is none."""
    pending = [row.name for row in read_status(job).silos.as_rows() if row.state == silo_rows.APPROVAL_PENDING]
    if not pending:
        return ""
    name = job["metadata"]["name"]
    return (
        f"ask the administrator of {named(pending)} to review the job with `umbel agent diff {name}`, "
        f"and to run `umbel agent approve {name}`"
    )


def to_status(job: Object) -> Status:
    """Returns the job's status in the form in which a local server gives its own."""
    spec = job["spec"]
    status = read_status(job)
    state = state_of(status)
    rounds = status.round
    has_script = bool(spec.get("app", {}).get("script"))
    total = 0 if rounds.total is None and not has_script else rounds.total
    condition = state_condition(status)
    asks_questions = state == reasons.TRAINING and runs_program(spec)
    rows = status.silos.rows

    def seconds_until(moment: str) -> float | None:
        return max(0.0, seconds(moment) - time.time()) if moment else None

    return ServerStatus(
        phase=state,
        reason=PROGRAM_RUNNING if asks_questions else condition.reason,
        message=bounded(rounds.progress if asks_questions else condition.message, MESSAGE_CHARACTERS),
        round=rounds.number + (look_up_state(state).is_in_round and (total is None or rounds.number < total)),
        attempt=1,
        total=total,
        members=len(rows),
        connected=sum(row.state == silo_rows.CONNECTED for row in rows),
        seconds_to_deadline=seconds_until(rounds.deadline),
        history=tuple(map(_to_record, status.history)),
        seconds_to_end=seconds_until(rounds.expected_end),
        may_end_early=has_script or bool(spec.get("rounds", {}).get("stopWhen", {}).get("metric")),
        initial=_to_record(HistoryEntry(0, 1, COMMITTED, metrics=status.initial_metrics))
        if status.initial_metrics
        else None,
    )


def _to_record(attempt: HistoryEntry) -> records.Record:
    """Converts an entry of ``status.history``, which has the server's record of a round in another arrangement."""
    return records.parse(
        {
            "round": attempt.round,
            "attempt": attempt.attempt,
            "outcome": attempt.outcome,
            "reason": attempt.reason,
            "seconds": attempt.seconds,
            "evaluation": to_json(attempt.evaluation),
            "noise": attempt.noise,
            "train": values_of(attempt.metrics, "train"),
            "evaluate": values_of(attempt.metrics, "evaluate"),
            **to_json(attempt.members),
        }
    )
