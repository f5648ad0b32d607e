"""Builds the rows of a job's ``status.silos``, and the conditions that warn of a silo's failure or absence. Pure.

A silo's agent knows why a client does not run, and the server knows whether it is connected and whether its code fails.
A row puts both together. It outlasts the server and the FederatedClient.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from umbel.common.contracts import failure_report
from umbel.status import job_reasons as reasons
from umbel.status import reasons as silo_reasons
from umbel.status import silos as silo_rows
from umbel.status.categories import Category
from umbel.status.silos import SiloRow
from umbel_operator.api.conditions import Condition
from umbel_operator.api.evictions import OWN_USE
from umbel_operator.api.job_status import SiloEntry
from umbel_operator.api.refused_devices import describe_refused_devices
from umbel_operator.hub.planning.participants import SiloStatus
from umbel_operator.hub.planning.queued_silos import queued_or_requeuing
from umbel_operator.hub.planning.view import JobView
from umbel_operator.hub.status.final_model import with_queue_reason

REASON_CHARACTERS = 63
SESSION_STATES = (silo_rows.STARTING, silo_rows.CONNECTED, silo_rows.DISCONNECTED, silo_rows.PAUSED)
FAILURE_REASONS = {
    failure_report.CODE: "CodeFailed",
    failure_report.MEMORY: "OutOfMemory",
    failure_report.DATA: "DataNotUsable",
    failure_report.POLICY: "RefusedByPolicy",
    failure_report.MODEL: "OtherModel",
}


def build_rows(view: JobView) -> tuple[SiloEntry, ...]:
    """Returns a row for each listed silo, which `with_problems` completes."""
    before = {row.name: row for row in view.before.silos.rows}
    listed = [silo.participant.name for silo in view.silos]
    queued = queued_or_requeuing(view.silos, view.observed)
    table = []
    for silo, server_row in zip(view.silos, view.observed.server.reported.rows_of(listed), strict=True):
        name = server_row.name
        earlier = before.get(name)
        if server_row.reason == silo_reasons.CRASH_LOOP and silo_reasons.look_up(silo.reason).is_wait:
            silo = replace(silo, reason=server_row.reason)
            queued -= {name}
        if view.before.completion_time and earlier:
            row = _final(silo, server_row, earlier)
        elif view.observed.server.status:
            row = _current(view, silo, server_row)
        else:
            row = _current(view, silo, _remembered(view, earlier.as_row() if earlier else server_row))
        if not row.reason and _lacks_gpu(view, silo, server_row, earlier):
            row = replace(row, reason=silo_reasons.GPU_NOT_VISIBLE)
        table.append(with_queue_reason(view, silo, row, is_queued=name in queued))
    return tuple(table)


def with_problems(view: JobView, table: Iterable[SiloEntry]) -> tuple[SiloEntry, ...]:
    """Adds to each row its category, and the reason for which somebody has to act while the clients should run."""
    should_run = view.stage.outcome is None and view.stage.clients == "Running"
    rows = []
    for silo, row in zip(view.silos, table, strict=True):
        is_missed = should_run and not silo.ready and not silo.has_model
        rows.append(row.with_problem(silo.reason[:REASON_CHARACTERS] if is_missed else ""))
    return tuple(rows)


def _lacks_gpu(view: JobView, silo: SiloStatus, server_row: SiloRow, earlier: SiloEntry | None) -> bool:
    """Whether the client does not see its GPU. The row keeps saying so after the client has finished.

    The server knows it before round 1. The agent may need longer than a short job, but also knows it of a program.
    """
    has_ended = view.stage.outcome is not None or silo.reason == silo_reasons.FINISHED
    remembered = earlier.reason if has_ended and earlier else ""
    return silo_reasons.GPU_NOT_VISIBLE in (server_row.reason, silo.reason, remembered)


def with_connected_as_ready(silos: Iterable[SiloStatus], table: Iterable[SiloEntry]) -> list[SiloStatus]:
    """An agent may report a client as starting when it already trains. The server knows better. And a client
    that waits in a queue after a pause is no reason for a warning."""
    connected = {row.name for row in table if row.state == silo_rows.CONNECTED}

    def is_reported_late(silo: SiloStatus) -> bool:
        return silo.participant.name in connected and silo.category is Category.PENDING

    silos = (replace(silo, ready=True) if silo.pause and silo.reason == silo_reasons.QUEUED else silo for silo in silos)
    return [
        replace(silo, ready=True, reason=silo_reasons.RUNNING) if is_reported_late(silo) else silo for silo in silos
    ]


def _remembered(view: JobView, last: SiloRow) -> SiloRow:
    """Returns what is still known of a silo while the server does not answer."""
    # These came from the silo's agent, which is asked anew.
    if last.failure == failure_report.POLICY or silo_rows.explains_failure(last.reason, last.failure):
        last = replace(last, failure="", code="")
    silence = view.silence
    if silence is not None and silence.keeps_status and last.state in SESSION_STATES:
        state = last.state
    elif silence is not None and (silence.has_answered or silence.is_reported):
        state = silo_rows.UNKNOWN
    else:  # a new server has no sessions yet
        state = silo_rows.STARTING
    return replace(last, state=state, reason="")


def _current(view: JobView, silo: SiloStatus, server_row: SiloRow) -> SiloEntry:
    """Adds what the silo's agent reports to what the server knows."""
    row = replace(server_row, state=_state(view, silo, server_row), reason="")
    if row.state == silo_rows.DENIED and silo.category is not Category.DENIED:
        row = replace(row, failure=failure_report.POLICY, exception="", code="")
    elif silo.failure is not None and not row.failure and not _has_recovered(view, silo, row):
        row = replace(row, failure=silo.failure.reason, exception=silo.failure.exception)
    if view.stage.outcome is not None and not row.rounds and silo.reason == silo_reasons.APPROVAL_PENDING:
        row = replace(row, rounds=silo_rows.NONE)
    return SiloEntry(
        name=row.name,
        state=row.state,
        reason=silo.reason[:REASON_CHARACTERS] if _shows_reason(view, silo, row) else "",
        failure=row.failure,
        code=row.code,
        exception=row.exception,
        rounds=row.rounds,
    )


def _has_recovered(view: JobView, silo: SiloStatus, row: SiloRow) -> bool:
    """A silo that was in all committed rounds has recovered, unless its evictions may have failed the next one."""
    has_failed = view.stage.outcome is not None and view.stage.outcome.type == reasons.FAILED
    return row.rounds == silo_rows.ALL and not (has_failed and silo.reason in OWN_USE)


def _shows_reason(view: JobView, silo: SiloStatus, row: SiloRow) -> bool:
    is_complete = view.stage.outcome is not None and view.stage.outcome.type == reasons.COMPLETE
    was_too_late = is_complete and row.rounds == silo_rows.NONE and silo.reason == silo_reasons.PENDING
    if was_too_late or silo_rows.explains_failure(silo.reason, row.failure):
        return True
    is_well = row.state in (silo_rows.APPROVED, silo_rows.CONNECTED, silo_rows.ENDED)
    # The row outlasts the job, and then has to say why a client never ran.
    reason = silo_reasons.look_up(silo.reason)
    was_left_out = row.state == silo_rows.ENDED and row.rounds not in (silo_rows.ALL, silo_rows.SOME)
    return (not is_well or (was_left_out and bool(reason.trouble or reason.is_wait))) and not reason.is_self_evident


def _final(silo: SiloStatus, server_row: SiloRow, row: SiloEntry) -> SiloEntry:
    """After the job's end a row only gains what was reported late."""
    if server_row.rounds and not row.rounds:
        row = replace(row, rounds=server_row.rounds)
    if row.rounds != silo_rows.ALL and not row.failure and silo.failure is not None:
        row = replace(row, failure=silo.failure.reason, exception=silo.failure.exception)
    return row


def has_denied(silo: SiloStatus) -> bool:
    is_undecided = silo.category is Category.APPROVAL or silo_reasons.look_up(silo.reason).is_mistake
    return not silo.member and (silo.category is Category.DENIED or not is_undecided)


def _state(view: JobView, silo: SiloStatus, server_row: SiloRow) -> str:
    name = silo.participant.name
    turn = view.admission.turn if view.admission else None
    if silo.category is Category.APPROVAL:
        return silo_rows.APPROVAL_PENDING
    if silo.reason == silo_reasons.SILO_SUSPENDED:
        return silo_rows.SUSPENDED
    if not silo.member:
        return silo_rows.DENIED if has_denied(silo) else silo_rows.UNKNOWN
    # If the server has not seen the silo at work, its agent may know why.
    if server_row.state not in (silo_rows.CONNECTED, silo_rows.ENDED) or server_row.rounds == silo_rows.NONE:
        if silo.category is Category.TURN or silo.category.is_in_queue or (turn and name in turn.busy):
            return silo_rows.WAITING_FOR_TURN
        if silo.category is Category.SILENT or silo.reason == silo_reasons.NOT_CREATED:
            return silo_rows.UNKNOWN
    if view.stage.outcome is not None:
        return silo_rows.ENDED
    if view.stage.clients == "Suspended":
        return silo_rows.APPROVED
    if silo.pause and server_row.state == silo_rows.DISCONNECTED:
        return silo_rows.STARTING  # it is being woken
    return server_row.state if silo.ready or server_row.state != silo_rows.UNKNOWN else silo_rows.STARTING


def conditions(table: Sequence[SiloEntry], view: JobView) -> Iterator[Condition]:
    """Yields SilosFailing once a silo has failed, and SilosMissing if the job has ended without one, or a mistake
    keeps one out."""
    parsed = [row.as_row() for row in table if row.failure or row.reason or row.rounds == silo_rows.NONE]
    failing = [row for row in parsed if row.failure]
    if failing:
        worst = next(reason for reason in failure_report.REASONS if any(row.failure == reason for row in failing))
        evictions = (row.reason for row in failing if row.reason in OWN_USE)
        reason = next((row.code for row in failing if row.code), next(evictions, FAILURE_REASONS[worst]))
        lines = [*silo_rows.warnings(failing), *describe_refused_devices(view.obj, failing)]
        yield Condition(reasons.SILOS_FAILING, "True", reason, "\n".join(lines))
    elif view.before.condition(reasons.SILOS_FAILING):
        yield Condition(reasons.SILOS_FAILING, "False", reasons.RECOVERED)
    # If no silo was in a round, then none was left out: the job has failed, or had nothing to train.
    missing = [row for row in parsed if row.rounds == silo_rows.NONE]
    if 0 < len(missing) < len(table):
        yield Condition(reasons.SILOS_MISSING, "True", "EndedWithoutSilos", "\n".join(silo_rows.warnings(missing)))
    elif silo_rows.mistakes(parsed):
        yield Condition(reasons.SILOS_MISSING, "True", "CannotTakePart", "\n".join(silo_rows.mistakes(parsed)))
