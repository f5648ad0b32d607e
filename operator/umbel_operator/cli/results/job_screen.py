"""The text of `umbel status`: how far a job is, whether it learns, what it waits for, and what to do.

It needs only the FederatedJob, which the job's author may read. Silos have written some of its text, so each line is
reduced to printable characters.
"""

import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace

from umbel.aggregation.release import MISSING_SILO
from umbel.common.console_table import format_table
from umbel.common.contracts import job_states
from umbel.common.contracts.failure_report import bounded
from umbel.manifest.checks.programs import runs_program
from umbel.manifest.checks.risks import CONDITION as SETTINGS_AT_RISK
from umbel.report.gains import describe_gains
from umbel.report.records import ONLY_LOSS
from umbel.report.units import describe_times_left, in_rounds
from umbel.status import job_reasons as reasons
from umbel.status import reasons as silo_reasons
from umbel.status import refusals
from umbel.status import silos as silo_rows
from umbel.status.categories import Category
from umbel.status.job_reasons import look_up_failure, look_up_state, look_up_unready
from umbel.status.job_rows import FOLLOW
from umbel.status.reasons import ASK_FOR_LOG, LIFT_DENIAL, SUBMIT_CHANGES, WAIT, Cause
from umbel.status.silos import SiloRow
from umbel.status.warnings import MALFORMED_STATUS, SILO_PROBLEM, CodedWarning
from umbel_operator.api.conditions import MESSAGE_CHARACTERS, Condition, seconds
from umbel_operator.api.job_results import HistoryEntry, MetricEntry
from umbel_operator.api.job_status import DevicesStatus, FederatedJobStatus, SiloEntry
from umbel_operator.api.parts import to_json
from umbel_operator.api.refused_devices import describe_refused_devices
from umbel_operator.api.stored_status import read_status, read_summary, state_condition, state_of
from umbel_operator.cli.status_age import WITHOUT_OPERATOR
from umbel_operator.kube import Object

SILOS_SHOWN = 10
METRICS_SHOWN = 4
TROUBLES = (
    *((type_, "False") for type_ in (reasons.SPEC_ACCEPTED, reasons.RECONCILED, reasons.OUTPUT_WRITTEN)),
    (SETTINGS_AT_RISK, "True"),
    (reasons.TRAINING_WARNING, "True"),
)
CONTINUE = (
    "umbel logs {job} shows the server's log; keep this job, remove the cause, and continue from its last round in a "
    "new job with spec.continueFrom: {job}"
)
BY_STATE = {  # of a silo whose row has no more exact cause
    silo_rows.APPROVAL_PENDING: Cause("the approval of {} is pending", "ask for `umbel agent approve` there"),
    silo_rows.WAITING_FOR_TURN: Cause("other jobs come first in {}", WAIT),
    silo_rows.STARTING: Cause("the client in {} is starting", f"{WAIT}, and if this persists, {ASK_FOR_LOG}"),
    silo_rows.DISCONNECTED: Cause("the client in {} has lost its connection", f"if this persists, {ASK_FOR_LOG}"),
}
AFTER_DENIALS = "the job has no quorum without the silos that denied it; ask their administrators, or delete the job"
SCRIPT_RULE = "a silo runs a script only if policy.scripts in its site file allows it with its arguments"


def headline(job: Object, metrics: str = "") -> str:
    """Returns the job's state and progress in one line. ``metrics`` come before the message, which may be long."""
    status = read_summary(job)
    state = state_of(status)
    condition = state_condition(status)
    why = [condition.reason if state == reasons.FAILED else "", condition.message]
    rounds = status.round
    progress = rounds.progress
    if progress and rounds.total is not None and _has_script(job) and state != reasons.COMPLETE:
        progress = f"{rounds.number} of at most {rounds.total}"  # its own loop decides how many rounds there are
    if progress:
        progress = f", {progress}" if runs_program(job["spec"]) else f", {progress} rounds"
    if only_evaluates(job):
        progress = ", an evaluation" * (state not in (reasons.TRAINING, reasons.COMPLETE))
        state = job_states.EVALUATING if state == reasons.TRAINING else state
    if metrics:
        progress += f", {metrics}"
    return printable(": ".join(filter(None, [state + progress, *why])))


def times_left(job: Object, now: float) -> str:
    """Returns the time until the open round's deadline and the job's expected end, as far as they lie ahead."""
    open_round = read_summary(job).round

    def seconds_until(moment: str) -> float | None:
        left = seconds(moment) - now if moment else 0.0
        return left if left > 0 else None

    may_end_early = _has_script(job) or bool(job["spec"].get("rounds", {}).get("stopWhen", {}).get("metric"))
    return describe_times_left(
        seconds_until(open_round.deadline), seconds_until(open_round.expected_end), may_end_early=may_end_early
    )


def _describe_devices(devices: DevicesStatus) -> Iterator[str]:
    if devices.next_return:
        resting = f"{devices.resting} resting, of which the first returns at {devices.next_return}"
        yield f"{devices.connected} connected; {resting}"
    else:
        yield f"{devices.connected} connected"
    if devices.handover_until:
        yield f"the handover of the final model ends at {devices.handover_until}"
    if devices.certificate_expiry:
        yield f"the pool's certificate expires at {devices.certificate_expiry}"


def only_evaluates(job: Object) -> bool:
    return {silo.get("role") for silo in job["spec"].get("silos") or ()} == {"Evaluate"}


def _has_script(job: Object) -> bool:
    return bool(job["spec"].get("app", {}).get("script"))


def lines(
    job: Object, *, now: float | None = None, all_silos: bool = False, age: str = "", next_step: str = ""
) -> Iterator[str]:
    """Yields the lines that `umbel status` prints for one job.

    Args:
        age: The warning about an outdated status from `describe_status_age`, if any.
        next_step: Advice that replaces that of `choose_advice`, if the caller knows more than the job's status.
    """
    meta = job["metadata"]
    status = read_status(job)
    rows = status.silos.rows
    yield labeled("job", f"{meta['namespace']}/{meta['name']}")
    yield labeled("state", headline(job))
    times = times_left(job, time.time() if now is None else now)
    if age:
        yield labeled("warning", age)
    elif times:
        yield labeled("time", times)
    yield from (labeled("metric", line) for line in _learning(status))
    yield from (labeled("gain", printable(line)) for line in describe_gains(list(map(to_json, status.gains))))
    yield from (labeled("updates", line) for line in _cut_short(status))
    if status.silos.queued:
        yield labeled("queued", f"{status.silos.queued} of {status.silos.total} silos")
    if status.devices:
        yield from (labeled("devices", line) for line in _describe_devices(status.devices))
    if status.privacy.epsilon is not None:
        yield labeled("privacy", f"ε {status.privacy.epsilon:.3g} spent")
    if rows:
        yield from ("", *silo_table(rows, len(rows) if all_silos else SILOS_SHOWN), "")
    yield from (labeled("warning", line) for line in warnings(job))
    advice = describe_next_step(job, next_step=next_step)
    yield from (labeled("silo", line) for line in map(printable, _explain_silos(status)) if line != advice)
    yield labeled("next", WITHOUT_OPERATOR if age else advice)


def describe_next_step(job: Object, *, age: str = "", next_step: str = "") -> str:
    """Returns the text of the line "next". See `lines` for the arguments."""
    if age:
        return WITHOUT_OPERATOR
    return printable((next_step or choose_advice(job)).replace("{job}", job["metadata"]["name"]))


def choose_advice(job: Object) -> str:
    """Returns what to do about the first thing that holds the job up. ``{job}`` in it stands for the job's name."""
    status = read_status(job)
    state = state_of(status)
    if state == reasons.COMPLETE and only_evaluates(job):
        return "umbel model report {job} writes the results, and with --export FOLDER also their tables and figures"
    if status.refusal == refusals.CHANGES_REQUESTED:
        return SUBMIT_CHANGES
    if state == reasons.FAILED:
        failure = look_up_failure(state_condition(status).reason)
        has_budget = "differentialPrivacy" in (job["spec"].get("privacy") or {})  # which is planned for one job
        has_round = status.model is not None and status.model.round > 0
        return CONTINUE if failure.is_worth_continuing and has_round and not has_budget else failure.advice
    if state in (reasons.COMPLETE, reasons.WRITE_REFUSED):
        return look_up_state(state).advice
    # Neither an approval nor a silo helps a job whose server cannot run.
    if fault := _find_server_fault(status):
        return look_up_unready(fault.reason).advice
    return _advise_on_wait(status) or look_up_state(state).advice


def _advise_on_wait(status: FederatedJobStatus) -> str:
    """Returns what to do about the silos that hold a running job up, or "" if none does."""
    state = state_of(status)
    rows = list(_read_present_rows(status))
    if status.refusal == refusals.DENIED:
        return LIFT_DENIAL if any(row.reason == silo_reasons.DENIED_EARLIER for row in rows) else AFTER_DENIALS
    if status.refusal == refusals.REFUSED:
        return _advise_on_silos([row for row in rows if row.state == silo_rows.DENIED])
    if state == reasons.WAITING_FOR_SILOS:
        return _advise_on_silos([row for row in rows if row.state not in (silo_rows.CONNECTED, silo_rows.PAUSED)])
    if state == reasons.WAITING_FOR_QUEUED_SILOS:
        held = [row for row in rows if row.category is Category.HELD]
        return _advise_on_silos(held) if held else ""
    if state == reasons.TRAINING and state_condition(status).message:  # which it has only while a silo is absent
        disconnected = [row for row in rows if row.state == silo_rows.DISCONNECTED]
        silent = [row for row in rows if row.category is Category.SILENT]
        starting = [row for row in rows if row.state == silo_rows.STARTING]
        return _advise_on_silos([*disconnected, *silent] or starting)  # a starting one may never have taken part
    return ""


def _find_server_fault(status: FederatedJobStatus) -> Condition | None:
    server = status.condition(reasons.SERVER_READY)
    return server if server.is_false and look_up_unready(server.reason).concerns_author else None


def _read_present_rows(status: FederatedJobStatus) -> Iterator[SiloRow]:
    """Yields the rows, without an earlier failure where something else keeps the client from running now."""
    for row in status.silos.as_rows():
        is_earlier = _is_obstacle(silo_reasons.look_up(row.reason)) and not silo_rows.explains_failure(
            row.reason, row.failure
        )
        yield replace(row, failure="", exception="", code="") if is_earlier else row


def _is_obstacle(reason: silo_reasons.Reason) -> bool:
    """Whether the reason is a trouble that does not follow from a client's failure."""
    return bool(reason.trouble) and not reason.is_mistake and reason.category is not Category.CRASHED


def _advise_on_silos(unconnected: list[SiloRow]) -> str:
    """Returns what to do about the silos that a job waits for. One that needs help comes before one that needs time."""
    groups = _group_by_cause(unconnected)
    if not groups:
        return look_up_state(reasons.WAITING_FOR_SILOS).advice if unconnected else FOLLOW
    cause = min(groups, key=lambda cause: cause.remedy == WAIT or cause is BY_STATE[silo_rows.STARTING])
    return cause.remedy if all(map(_has_warning, groups[cause])) else silo_rows.describe(cause, groups[cause])


def _explain_silos(status: FederatedJobStatus) -> list[str]:
    """Says for each cause which clients do not run because of it, unless a warning has said that."""
    if state_of(status) in (*job_states.ENDED, reasons.SUSPENDED):
        missed = status.condition(reasons.FINAL_MODEL_MISSED)
        return [missed.message] if missed else []
    rows = [row for row in _read_present_rows(status) if row.reason and not _has_warning(row)]
    return [silo_rows.describe(cause, group) for cause, group in _group_by_cause(rows).items()]


def _group_by_cause(rows: list[SiloRow]) -> dict[Cause, list[SiloRow]]:
    groups: dict[Cause, list[SiloRow]] = {}
    for row in rows:
        # A client that waits for another job's GPU is reported as unschedulable, and nothing is wrong with it.
        reason = silo_reasons.look_up(row.reason)
        only_waits = row.state == silo_rows.WAITING_FOR_TURN and not reason.category.is_in_queue
        cause = None if only_waits else silo_rows.find_trouble(row) or (reason.cause if reason.is_wait else None)
        if cause is None and (only_waits or not row.reason):  # a newer agent's reason may mean anything
            cause = BY_STATE.get(row.state)
        if cause is not None:
            groups.setdefault(cause, []).append(row)
    return groups


def list_warned_remedies(job: Object) -> list[str]:
    """Returns the advice with which the warnings about the job's silos end."""
    rows = filter(_has_warning, _read_present_rows(read_status(job)))
    return [cause.remedy for cause in _group_by_cause(list(rows))]


def _has_warning(row: SiloRow) -> bool:
    return bool(row.failure) or silo_reasons.look_up(row.reason).is_mistake


def warnings(job: Object) -> Iterator[str]:
    return (warning.text for warning in find_warnings(job))


def find_warnings(job: Object) -> Iterator[CodedWarning]:
    """Yields the job's warnings, apart from those in the message of a Complete job, which the headline shows."""
    status = read_status(job)
    rows = status.silos.as_rows()
    if status.malformed:
        yield CodedWarning(MALFORMED_STATUS, printable(f"cannot read {', '.join(status.malformed)}"))
    yield from (CodedWarning(SILO_PROBLEM, text) for text in silo_rows.warnings(rows))
    yield from (CodedWarning(SILO_PROBLEM, text) for text in describe_refused_devices(job, rows))
    if status.condition(reasons.COMPLETE).reason == reasons.SERVER_EXITED:
        text = "the server's last warnings are unknown, so see in the report whether every round had every silo"
        yield CodedWarning(reasons.SERVER_EXITED, text)
    if _has_script(job) and any(row.reason == silo_reasons.CLIENT_NOT_ALLOWED for row in rows):
        yield CodedWarning(SILO_PROBLEM, SCRIPT_RULE)
    for type_, bad in TROUBLES:
        condition = status.condition(type_)
        is_in_headline = type_ == reasons.RECONCILED and state_of(status) == reasons.WRITE_REFUSED
        if condition.status != bad or is_in_headline:
            continue
        if type_ == reasons.TRAINING_WARNING and status.warnings:  # the condition's message may be cut
            yield from (CodedWarning(code, printable(text)) for code, text in status.warnings.items())
        else:
            yield from (CodedWarning(condition.reason, printable(line)) for line in condition.message.splitlines())
    # A Complete job's server only hands out the model, so its troubles say nothing about the result.
    if (fault := _find_server_fault(status)) and state_of(status) != reasons.COMPLETE:
        yield CodedWarning(fault.reason, printable(f"the server: {fault.reason}: {fault.message}"))


def format_latest_metrics(job: Object) -> str:
    """Returns text like ``loss 0.24, accuracy 0.98``, which is empty while there are no metrics."""
    phase, shown = _select_metrics(read_status(job).metrics)
    prefix = "" if phase == "evaluate" else "training "
    return printable(", ".join(f"{prefix}{metric.name} {metric.value:.4g}" for metric in shown))


def _select_metrics(latest: Sequence[MetricEntry]) -> tuple[str, list[MetricEntry]]:
    """Returns the phase to show, and its first metrics, beginning with the loss."""
    phase = "evaluate" if any(metric.phase == "evaluate" for metric in latest) else "train"
    shown = sorted((metric for metric in latest if metric.phase == phase), key=lambda metric: metric.name != "loss")
    return phase, shown[:METRICS_SHOWN]


def _learning(status: FederatedJobStatus) -> Iterator[str]:
    """Yields the first and the latest value of each metric, from the evaluations if there are any."""
    phase, shown = _select_metrics(status.metrics)
    points = [(point.round, point.evaluate if phase == "evaluate" else point.train) for point in status.curve]
    for metric in shown:
        curve = [(number, values[metric.name]) for number, values in points if metric.name in values]
        first = f", from {curve[0][1]:.4g} in round {curve[0][0]}" if len(curve) > 1 else ""
        yield f"{metric.name} {metric.value:.4g}{first} ({'evaluation' if phase == 'evaluate' else 'training'})"
    if phase != "evaluate":  # later, the curve of the evaluations begins with these
        for metric in status.initial_metrics[:METRICS_SHOWN]:
            yield f"{metric.name} {metric.value:.4g} (initial model)"
    if not status.metrics and any(attempt.withheld for attempt in status.history):
        yield "none is released: they are not in spec.metrics, or too few silos or examples are behind them"
    yield from _missing_silos(status.history, {metric.name for metric in shown})
    if restored := status.history and status.history[-1].restored_round:
        values = ", ".join(f"{metric.name} {metric.value:.4g}" for metric in _select_metrics(final_metrics(status))[1])
        yield ": ".join(filter(None, (f"the final model is that of round {restored}", values)))


def final_metrics(status: FederatedJobStatus) -> list[MetricEntry]:
    """Returns the evaluation of the last committed model. A model that a closing round has restored also has the values
    of its own round, if ``status.history`` reaches that far."""
    committed = {attempt.round: attempt for attempt in status.history if attempt.committed}
    last = committed.get(max(committed, default=0))
    attempts = (committed.get(last.restored_round or -1), last) if last else ()
    metrics = (metric for attempt in attempts if attempt for metric in attempt.metrics)
    return list({metric.name: metric for metric in metrics if metric.phase == "evaluate"}.values())


def _missing_silos(history: Sequence[HistoryEntry], names: set[str]) -> Iterator[str]:
    """Says if the latest evaluation lacks a silo. If it has only its loss, the last complete one follows."""
    evaluated = [attempt for attempt in history if attempt.evaluation.silos]
    if not (names and evaluated and (missing := evaluated[-1].evaluation.missing)):
        return
    silos = evaluated[-1].evaluation.silos or 0
    only_loss = names == {"loss"} and evaluated[-1].withheld.get(MISSING_SILO)
    yield f"evaluated by {silos} of {silos + missing} silos" + (f", so {ONLY_LOSS}" if only_loss else "")
    complete = [attempt for attempt in evaluated if not attempt.evaluation.missing]
    if only_loss and complete:
        _, shown = _select_metrics(complete[-1].metrics)
        values = ", ".join(f"{metric.name} {metric.value:.4g}" for metric in shown)
        yield f"last complete evaluation, in round {complete[-1].round}: {values}"


def _cut_short(status: FederatedJobStatus) -> Iterator[str]:
    """Counts over the rounds that the status still has. At the job's end, a warning counts over all."""
    rounds = [attempt.members for attempt in status.history if attempt.committed]
    partial = sum(members.partial for members in rounds)
    if partial:
        updates = partial + sum(members.full for members in rounds)
        yield f"{partial:,} of {updates:,} cut short in the last {in_rounds(len(rounds))}"


def silo_table(rows: Sequence[SiloEntry | SiloRow], shown: int) -> Iterator[str]:
    """Yields the table of silos. If not all fit, those with a problem come first."""
    ordered = rows if len(rows) <= shown else sorted(rows, key=_is_well)
    cells = [("SILO", "STATE", "ROUNDS", "PROBLEM")]
    for row in ordered[:shown]:
        problem = ": ".join(filter(None, (row.code or row.failure, row.exception or row.reason)))
        cells.append((row.name, row.state, row.rounds or "-", printable(problem) or "-"))
    yield from format_table(cells)
    others = Counter(row.state for row in ordered[shown:])
    if others:
        yield f"and {', '.join(f'{count} {state}' for state, count in sorted(others.items()))}; --all lists them"


def _is_well(row: SiloEntry | SiloRow) -> bool:
    takes_part = row.state in (silo_rows.CONNECTED, silo_rows.ENDED, silo_rows.APPROVED)
    return takes_part and not row.failure and row.rounds != silo_rows.NONE


def labeled(label: str, text: str) -> str:
    return f"{label:<9}{text}"


def printable(text: str) -> str:
    return bounded(text, 2 * MESSAGE_CHARACTERS)
