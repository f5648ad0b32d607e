"""Builds the condition Progressing, whose reason is the job's state, and whose message says what it waits for. Pure.

Within a round only a queue changes it, so that rounds cause no writes.
"""

from dataclasses import dataclass, replace

from umbel.common.contracts import job_states
from umbel.manifest.attendance import awaits_every_silo
from umbel.rounds.reasons import (
    EXTENDED,
    PREFLIGHT,
    PREPARING,
    QUORUM_NOT_CONNECTED,
    WAITING_FOR_ABSENT_SILOS,
    WAITING_FOR_LEDGERS,
    WAITING_FOR_MEMBER_LIST,
)
from umbel.status import job_reasons as reasons
from umbel.status import reasons as silo_reasons
from umbel.status import refusals
from umbel.status.categories import Category
from umbel.status.silos import CONNECTED, DISCONNECTED, PAUSED
from umbel_operator.api.conditions import Condition, Status
from umbel_operator.hub.observed import ReportedStatus
from umbel_operator.hub.planning.job_stage import is_training, waits_for_queued_silos
from umbel_operator.hub.planning.needed_silos import counting, needed
from umbel_operator.hub.planning.refused_clients import explain_refused_clients
from umbel_operator.hub.planning.server_pod import PodState
from umbel_operator.hub.planning.view import JobView
from umbel_operator.hub.status.silo_counts import find_queued
from umbel_operator.hub.status.silo_table import has_denied

# The reasons that keep a silo out of a job by no decision of the silo.
KEPT_OUT = (*silo_reasons.list_names(Category.NOT_ADMITTED), silo_reasons.STATE_LOST)


@dataclass(frozen=True, slots=True)
class Progress:
    """The condition Progressing, and the code for ``status.refusal`` that goes with it."""

    condition: Condition
    refusal: str = ""


def _progress(status: Status, reason: str, message: str, refusal: str = "") -> Progress:
    return Progress(Condition(reasons.PROGRESSING, status, reason, message), refusal)


def find_progress(view: JobView, pod: PodState, waiting: str) -> Progress:
    """Returns the first thing that holds the job up.

    Args:
        waiting: What the server's address is waiting for, or "" if silos can reach the server.
    """
    stage = view.stage
    if stage.outcome is not None:
        refusal = view.before.refusal if view.before.completion_time else stage.outcome.refusal
        return _progress("False", stage.outcome.type, stage.outcome.reason, refusal)
    if refused_write := explain_refused_clients(view):
        return _progress("True", reasons.WRITE_REFUSED, refused_write)
    if stage.refusal is not None:
        return Progress(replace(stage.refusal, type=reasons.PROGRESSING))
    if stage.waits is not None:
        return _wait_for_silos(view, stage.waits.reason, stage.waits.message)
    if stage.clients == "Suspended":
        return _progress("False", reasons.SUSPENDED, "spec.suspend is set")
    if waiting:
        return _progress("True", reasons.WAITING_FOR_ENDPOINT, f"silos cannot reach the server: it waits for {waiting}")
    answer = view.observed.server.status
    return _without_answer(view, pod) if answer is None else _from_answer(view, answer)


def _without_answer(view: JobView, pod: PodState) -> Progress:
    if pod.reason == reasons.VERSION_MISMATCH:
        return _progress("False", pod.reason, pod.message)
    previous = view.before.condition(reasons.PROGRESSING)
    silence = None if pod.reason == reasons.NODE_LOST else view.silence  # the lost node explains the silence
    if silence is not None and silence.keeps_status and previous and previous.reason != reasons.WRITE_REFUSED:
        return Progress(previous, view.before.refusal)
    if silence is not None and silence.is_reported:
        fault = "its answers are malformed" if view.observed.server.malformed else "does not answer the operator"
        message = f"the server runs, but {fault}, so this status may lack the latest rounds"
        return _progress("True", reasons.SERVER_NOT_ANSWERING, message)
    return _progress("True", reasons.STARTING, f"the server: {pod.message}")


def _from_answer(view: JobView, answer: ReportedStatus) -> Progress:
    server = view.observed.server
    if answer.reason == WAITING_FOR_MEMBER_LIST:
        return _progress("True", reasons.STARTING, "the silos are starting their clients")
    if waits_for_queued_silos(server):
        return _progress("True", reasons.WAITING_FOR_QUEUED_SILOS, answer.message)
    if answer.reason == reasons.WAITING_FOR_RESTING_DEVICES:
        return _progress("True", answer.reason, answer.message)
    if not is_training(server):
        hint = "" if answer.reason in (PREFLIGHT, PREPARING, WAITING_FOR_LEDGERS) else _reachability(view)
        hint += _describe_idle_allocations(view, answer)
        return _wait_for_silos(view, reasons.WAITING_FOR_SILOS, answer.message + hint)
    extension = answer.message if answer.reason == EXTENDED else ""
    return _progress("True", reasons.TRAINING, "; ".join(filter(None, (extension, _describe_absence(view, answer)))))


def _wait_for_silos(view: JobView, reason: str, message: str) -> Progress:
    """Replaces the message if the job has no quorum without the silos that refuse it."""
    counted = counting(view.job, view.silos)
    quorum = needed(view.obj, view.job, view.observed)
    enough = min(quorum, len(counted))
    refusing = [silo for silo in counted if silo.reason not in KEPT_OUT and has_denied(silo)]
    remaining = len(counted) - len(refusing)
    if remaining >= enough:
        return _progress("True", reason, message)
    refusal: str = refusals.DENIED if all(silo.category is Category.DENIED for silo in refusing) else refusals.REFUSED
    if remaining + sum(silo.reason == silo_reasons.CHANGES_REQUESTED for silo in refusing) >= enough:
        refusal = refusals.CHANGES_REQUESTED
    return _progress("True", reason, f"{refusals.TEXTS[refusal]}: it needs {quorum}, and has {remaining} left", refusal)


def _reachability(view: JobView) -> str:
    """Returns a hint for a job that waits although enough clients run. A client is Ready before it has connected."""
    job = view.job
    ready = sum(silo.ready and not silo.pause for silo in counting(job, view.silos))
    connected = sum(row.state == CONNECTED for row in view.observed.server.reported.silos)
    if view.settings.entrance or not connected < needed(view.obj, job, view.observed) <= ready:
        return ""
    hint = "; enough clients run, so if they stay unconnected, check that they can reach status.endpoint"
    inside = ": with spec.server.expose.type ClusterIP only silos in the hub's cluster can"
    return hint + (inside if job.spec.server.expose.type == "ClusterIP" else "")


def _describe_idle_allocations(view: JobView, answer: ReportedStatus) -> str:
    """Names the cost of waiting for a quorum, since not every job lets its clients pause."""
    connected = {row.name for row in answer.silos if row.state == CONNECTED}
    idle = sum(view.observed.silos[name].uses_slurm for name in connected & view.members)
    if not idle or answer.reason not in (QUORUM_NOT_CONNECTED, WAITING_FOR_ABSENT_SILOS):
        return ""
    holds = "1 silo holds its Slurm allocation" if idle == 1 else f"{idle} silos hold their Slurm allocations"
    return f"; {holds} meanwhile, unless you set spec.suspend"


def _describe_absence(view: JobView, answer: ReportedStatus) -> str:
    """Says why the rounds of a job that has had its quorum may stand still; "" while no member is missing."""
    members = view.members
    waking = {silo.participant.name for silo in view.silos if silo.pause and silo.ready}
    paused = waking | {row.name for row in answer.silos if row.state == PAUSED}
    states = [row.state for row in answer.silos if row.name in members and row.name not in paused]
    if answer.phase == job_states.GATHERING and any(state != CONNECTED for state in states):
        return f"the next round is held back: {answer.message}"
    expected = members - find_queued(view) - paused
    absent = sum(row.state == DISCONNECTED and row.name in expected for row in answer.silos)
    if not absent or answer.copying:  # silos leave with the final model while the server still uploads it
        return ""
    are = "is" if absent == 1 else "are"
    counted = {silo.participant.name for silo in counting(view.job, view.silos) if silo.member}
    connected = sum((row.state == CONNECTED or row.name in paused) and row.name in counted for row in answer.silos)
    quorum = needed(view.obj, view.job, view.observed)
    if view.job.spec.app.program is not None:
        outlook = "a sum needs all of them"
    elif awaits_every_silo(view.job):
        outlook = "the job waits for each silo that has taken part, unless its client has failed"
    elif connected < quorum:
        outlook = f"a round needs {quorum}, so the others cannot continue alone"
    else:
        outlook = "a round waits for a while, and then continues with the others"
    return f"{absent} of {len(members)} silos {are} absent; {outlook}"
