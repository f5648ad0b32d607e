"""Finds out at which stage a job is, and what follows for its server and its clients. Pure."""

from dataclasses import dataclass
from typing import Literal

from umbel.common.contracts import job_states
from umbel.common.contracts.absence_timeout import patience_seconds
from umbel.job import FederatedJob
from umbel.manifest.fields.job import DEFAULTS_RELEASE
from umbel.manifest.fields.rounds import FINAL_MODEL_ROUNDS, Rounds
from umbel.manifest.migration import FIRST_DEFAULTS
from umbel.manifest.resolve import longest_round_seconds
from umbel.rounds.reasons import (
    EXTENDED,
    PREPARATION_FAILED,
    WAITING_FOR_ABSENT_SILOS,
    WAITING_FOR_MEMBERS,
    WAITING_FOR_QUEUED_SILOS,
)
from umbel.status import job_reasons as reasons
from umbel.status import reasons as silo_reasons
from umbel.status import refusals
from umbel.status.decoder import find_failure_code, split_reason
from umbel.status.job_reasons import look_up_failure
from umbel.status.reasons import ASK_SILO, SUBMIT_CHANGES
from umbel_operator.api import names
from umbel_operator.api.conditions import Condition, seconds
from umbel_operator.api.job_status import DevicesStatus, StatusSummary
from umbel_operator.api.stored_status import read_summary
from umbel_operator.hub.observed import Object, Observed, ReportedStatus, ServerAnswer
from umbel_operator.hub.planning.needed_silos import denials
from umbel_operator.hub.planning.participants import SiloStatus, named
from umbel_operator.hub.planning.server_pod import NODE_LOST_SECONDS, PodState

LINGER_SECONDS = 90.0  # a server waits at least 60 s for its silos to ask for the outcome
ANSWER_SECONDS = 30.0  # after that it is kept for slow downloads, unless it does not answer for this long
DEADLINE_SLACK = 60.0  # time for a server that answers to end its job itself
# The operator ends a job itself only after its server was silent or stuck this long. This need not follow the round's
# timeout, because it matters only once the job has used up its activeDeadlineSeconds.
SILENT_SECONDS = 300.0
SILENT_CAUSES = "check whether the job's `initial` or strategy hangs, and the network from the operator"
APPLY_AGAIN = "a failed job stays failed, so delete it and apply it again"


@dataclass(frozen=True, slots=True)
class JobOutcome:
    """The way in which a job has ended, and when. Only a new outcome has the code for ``status.refusal``."""

    type: job_states.JobEnd
    reason: str
    message: str
    at: float  # Unix time
    refusal: str = ""


@dataclass(frozen=True, slots=True)
class JobStage:
    """The stage of a job's life.

    Attributes:
        started: The Unix time since which the job has been active. None while the job is suspended or waits.
        clients: The state that the silos are told to put their clients in.
        again: The seconds after which the stage may change without any other event.
        waits: The condition Admitted of a job that waits for an approval, for its turn, or for another image.
    """

    outcome: JobOutcome | None
    started: float | None
    server_runs: bool
    clients: Literal["Running", "Suspended", "Finished"]
    again: float | None = None
    waits: Condition | None = None

    @property
    def refusal(self) -> Condition | None:
        """The condition Admitted of a job whose server is of an unsupported release."""
        return self.waits if self.waits is not None and self.waits.reason == reasons.VERSION_MISMATCH else None


def job_stage(
    obj: Object, job: FederatedJob, silos: list[SiloStatus], observed: Observed, pod: PodState, now: float
) -> JobStage:
    status = read_summary(obj)
    suspended = job.spec.suspend
    started = seconds(status.start_time) if status.start_time and not _was_paused_by_uninstall(obj, observed) else now
    outcome = (
        recorded_outcome(status)
        or _find_new_outcome(obj, observed, pod, now)
        or _fail_denied_preparation(job, silos, observed, now)
    )
    overdue = started + job.spec.active_deadline_seconds + DEADLINE_SLACK
    if outcome is None and not suspended:
        # A complete job does not wait for its deadline, because the exit code is lost when the pod is replaced.
        due = _answer_due(job, observed.server, now)
        overdue = due if pod.completed else max(overdue, due)
        if now > overdue or _exit_code_would_be_lost(observed, pod, now):
            outcome = _without_an_answer(job, observed.server, pod, now)
    if outcome is not None:
        lingering = lingers(outcome, obj, observed, pod, now)
        again = max(1.0, (handover_end(status, observed) or now) - now) if lingering else None
        return JobStage(outcome, started, lingering, "Running" if lingering else "Finished", again)
    if suspended:
        return JobStage(None, None, False, "Suspended")
    return JobStage(None, started, True, "Running", overdue - now)


def is_training(server: ServerAnswer) -> bool:
    """Whether the server answers and has its quorum. The short wait for silos between two rounds counts as training."""
    answer = server.status
    if answer is None or answer.reason == WAITING_FOR_ABSENT_SILOS:
        return False
    return answer.phase != job_states.GATHERING or (answer.reason == WAITING_FOR_MEMBERS and bool(answer.history))


def waits_for_queued_silos(server: ServerAnswer) -> bool:
    """Whether the server cannot open or finish its round without a silo that is in its site's queue."""
    return server.reported.reason == WAITING_FOR_QUEUED_SILOS


def _exit_code_would_be_lost(observed: Observed, pod: PodState, now: float) -> bool:
    """Whether the pod of a silent server that has completed its job is about to be deleted by force."""
    lost = observed.pod_node_lost
    return pod.completed and observed.server.status is None and lost is not None and now >= lost + NODE_LOST_SECONDS


def _without_an_answer(job: FederatedJob, server: ServerAnswer, pod: PodState, now: float) -> JobOutcome:
    """Returns the outcome of a job whose server stays silent, or hangs. A server exits with 0 only if its job is
    complete."""
    if pod.completed:
        message = (
            "the server exited with status 0 and does not answer, so this status may lack the last rounds; "
            "`umbel model get` reads the final model from the volume"
        )
        return JobOutcome(job_states.COMPLETE, reasons.SERVER_EXITED, message, now)
    limit = f"spec.activeDeadlineSeconds ({job.spec.active_deadline_seconds}) have passed"
    if server.status is not None:
        limit += f", and the server hangs in phase {server.status.phase}; check the job's strategy and its volume"
    elif server.malformed:
        limit += f", and the server's status cannot be read: {server.error}"
    elif pod.reason == reasons.STARTING:
        limit += f", and the server runs but does not answer; {SILENT_CAUSES}"
    else:  # ServerReady is about to say only that the job has ended
        limit += f", and the server did not run ({pod.reason})"
    return JobOutcome(job_states.FAILED, reasons.DEADLINE_EXCEEDED, limit, now)


def _was_paused_by_uninstall(obj: Object, observed: Observed) -> bool:
    """Whether the hub was uninstalled while its jobs were kept, so that this job has not run for a while. Uninstalling
    scales the server to zero and removes its digest."""
    name = names.server(obj["metadata"]["name"])
    server = observed.objects.get(("StatefulSet", obj["metadata"]["namespace"], name))
    return server is not None and names.DIGEST not in (server["metadata"].get("annotations") or {})


def _answer_due(job: FederatedJob, server: ServerAnswer, now: float) -> float:
    """Returns the time until which the operator waits for the server to end the job itself.

    The server's count of the active time leaves out the time in which it did not run. So its count takes precedence,
    unless the server is silent or its open round makes no progress.
    """
    if server.status is None:
        return server.silent_since + SILENT_SECONDS
    timeout = _longest_standstill(job, server.status)
    if timeout is None:
        return now + SILENT_SECONDS
    # A round keeps its deadline if the timeout is shortened while it is open.
    return max(server.unchanged_since + timeout, server.times.deadline or 0.0) + SILENT_SECONDS


def _longest_standstill(job: FederatedJob, status: ReportedStatus) -> float | None:
    """Returns for how many seconds a healthy server's answer may stay the same. None if there is no limit."""
    spec = job.spec
    if status.reason in (WAITING_FOR_QUEUED_SILOS, WAITING_FOR_ABSENT_SILOS):
        return None
    if status.reason == EXTENDED:
        return longest_round_seconds(spec)
    # The upload of the final model may take any time.
    if status.phase == job_states.RELEASING and status.copying:
        return None
    # A program's question and the computing after it have a timeout each.
    steps = 2 if spec.app.program is not None else 1
    longest = {
        job_states.TRAINING: steps * spec.rounds.timeout_seconds,
        job_states.EVALUATING: spec.evaluation.timeout_seconds or spec.rounds.timeout_seconds,
        job_states.CLOSING: 0,
        job_states.RELEASING: 0,
    }
    return longest.get(status.phase)


def defaults_of(obj: Object) -> str:
    """Returns the release whose defaults the job has. Its status tells even if the server's ConfigMap is gone, as after
    a restore."""
    return defaults_in(read_summary(obj))


def defaults_in(status: StatusSummary) -> str:
    """Like `defaults_of`, for a status that has been read."""
    return status.defaults or (FIRST_DEFAULTS if status.conditions else DEFAULTS_RELEASE)


def recorded_outcome(status: StatusSummary) -> JobOutcome | None:
    """Returns the outcome that the job's status has already. It never changes."""
    for type_ in job_states.ENDED:
        condition = status.condition(type_)
        if condition.is_true:
            ended = status.completion_time or condition.last_transition_time
            return JobOutcome(type_, condition.reason, condition.message, seconds(ended) if ended else 0.0)
    return None


def _find_new_outcome(obj: Object, observed: Observed, pod: PodState, now: float) -> JobOutcome | None:
    answer = observed.server.status
    if answer is not None and answer.uid == names.job_uid(obj):
        for outcome in job_states.ENDED:
            if answer.phase == outcome:
                return JobOutcome(outcome, answer.reason or outcome, answer.message, now)
        return None
    # After a round, the fault is that of one node's copy of the image, or of a tag that has moved.
    if pod.reason == reasons.IMAGE_LACKS_UMBEL and not read_summary(obj).round.number:
        return JobOutcome(job_states.FAILED, pod.reason, pod.message, now)
    if pod.fault is not None:
        if code := find_failure_code(pod.fault):
            return JobOutcome(job_states.FAILED, code.name, split_reason(pod.fault)[1], now)
        return JobOutcome(job_states.FAILED, reasons.SERVER_MISCONFIGURED, pod.fault, now)
    if has_begun(obj, observed):
        return None
    others = foreign_objects(observed)
    if others is not None:
        return JobOutcome(job_states.FAILED, reasons.NAME_TAKEN, f"{others}; {APPLY_AGAIN}", now)
    if observed.invalid:
        return JobOutcome(job_states.FAILED, reasons.INVALID_SPEC, f"{observed.invalid}; {APPLY_AGAIN}", now)
    return None


def _fail_denied_preparation(
    job: FederatedJob, silos: list[SiloStatus], observed: Observed, now: float
) -> JobOutcome | None:
    """Ends a job whose preparation would wait in vain. Only the server knows that it has no result yet."""
    if not observed.server.reported.preparing:
        return None
    denied = denials(job, silos)
    if not denied:
        return None
    what, remedy = "the job", "ask why, or start a new job with other silos"
    if all(silo.reason == silo_reasons.DENIED_EARLIER for silo in silos if silo.participant.name in denied):
        what = "an earlier version of the job"
        # This job is about to fail, so there is no point in approving it.
        remedy = f"{ASK_SILO} to run `umbel agent deny --until-changed` for it, and then submit the job again"
    event, refusal = f"{what} was denied", ""
    if all(silo.reason == silo_reasons.CHANGES_REQUESTED for silo in silos if silo.participant.name in denied):
        event, remedy, refusal = "changes were requested", SUBMIT_CHANGES, refusals.CHANGES_REQUESTED
    fault = f"spec.prepare: its sums need every silo that trains, but {event} in {named(denied)}"
    return JobOutcome(job_states.FAILED, PREPARATION_FAILED, f"{fault}; {remedy}", now, refusal)


def has_begun(obj: Object, observed: Observed) -> bool:
    """Whether a server may exist, or a model that would be lost."""
    meta = obj["metadata"]
    has_server = ("StatefulSet", meta["namespace"], names.server(meta["name"])) in observed.objects
    return has_server or bool(read_summary(obj).round.number)


def foreign_objects(observed: Observed) -> str | None:
    """Returns which objects of others keep the job from making its own, and the remedy; None if there are none."""
    foreign = sorted(
        f"{kind} {name}" for (kind, _, name), occupant in observed.occupants.items() if occupant.owner == "Foreign"
    )
    if not foreign:
        return None
    are = "already exists and belongs" if len(foreign) == 1 else "already exist and belong"
    return f"{', '.join(foreign)} {are} to somebody else; give the job another name, or remove what is not needed"


def devices_of(before: StatusSummary, observed: Observed) -> DevicesStatus | None:
    """Returns status.devices: the server's report, or the last one while it is restarted. None without a pool."""
    reported = observed.server.reported.devices
    if reported is None:
        return before.devices
    return DevicesStatus(
        connected=reported.connected,
        resting=reported.resting,
        next_return=reported.next_return or "",
        handover_until=reported.handover_until or (before.devices.handover_until if before.devices else ""),
        certificate_expiry=reported.certificate_expiry or "",
    )


def handover_end(before: StatusSummary, observed: Observed) -> float | None:
    """Returns until when the server of a Complete job serves the devices of its pool, or None if it does not."""
    devices = devices_of(before, observed)
    return seconds(devices.handover_until) if devices and devices.handover_until else None


def lingers(outcome: JobOutcome, obj: Object, observed: Observed, pod: PodState, now: float) -> bool:
    """Whether the server still hands the final model to the silos. It does not if the operator ended the job itself."""
    status = read_summary(obj)
    if status.condition(reasons.SERVER_READY).reason == reasons.ENDED:
        return False  # it was scaled to zero, and a terminating pod may no longer show the exit that was the reason
    # Either the server or the operator may give these two reasons.
    server_has_ended = observed.server.reported.has_ended
    is_overruled = outcome.reason in (reasons.DEADLINE_EXCEEDED, PREPARATION_FAILED) and not server_has_ended
    if is_overruled or outcome.reason == reasons.SERVER_EXITED or look_up_failure(outcome.reason).is_from_operator:
        return False
    # The outcome is recorded first, also for a job that is being deleted, since the server's answer goes with its pod.
    if observed.server.reported.handed_over and recorded_outcome(status):
        return False
    until = handover_end(status, observed)
    if until is not None and "deletionTimestamp" in obj["metadata"]:
        return recorded_outcome(status) is None
    if until is not None and now < until:  # also without a pod, which the StatefulSet creates again
        return True
    # A server that was not asked to stay exits. After a crash, the pod also shows an earlier end, which does not count.
    has_ended = pod.ended is not None and pod.ended >= int(outcome.at)
    limit = LINGER_SECONDS
    if outcome.type == job_states.COMPLETE:
        default_timeout = Rounds.model_fields["timeout_seconds"].default
        timeout = (obj["spec"].get("rounds") or {}).get("timeoutSeconds", default_timeout)
        # The server waits a tenth of the timeout for a silo that is offline, also if it is restarted meanwhile.
        limit = max(limit, patience_seconds(timeout, is_pool="pool" in obj["spec"]) + ANSWER_SECONDS)
        if now < (observed.server.silent_since or now) + ANSWER_SECONDS:
            limit += FINAL_MODEL_ROUNDS * timeout
    return observed.pod is not None and not has_ended and now <= outcome.at + limit
