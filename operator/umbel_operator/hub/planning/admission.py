"""Decides whether a job may start its clients: it first waits for its silos' approvals, and then for its turn. Pure.

A job that waits is like one that is suspended: it has no server and no running clients, and its deadline does not run.
Until it is first admitted, its silos get no certificates. So no client starts, whatever its agent's version.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace

from umbel.common.contracts.absence_timeout import patience_seconds
from umbel.common.contracts.gpu_resources import is_device
from umbel.job import FederatedJob
from umbel.job import Silo as Participant
from umbel.manifest.attendance import awaits_every_silo
from umbel.rounds.reasons import PREPARING
from umbel.status import job_reasons as reasons
from umbel.status import reasons as silo_reasons
from umbel.status.categories import Category
from umbel_operator.api import evictions, names
from umbel_operator.api.conditions import Condition, seconds, timestamp
from umbel_operator.api.stored_status import read_summary
from umbel_operator.hub.job_queue import ANYTHING, CLIENT_SLOT, Request, Turn
from umbel_operator.hub.observed import Object, Observed, SiloState
from umbel_operator.hub.planning import earlier_job, server_pod
from umbel_operator.hub.planning.job_stage import JobStage, is_training, waits_for_queued_silos
from umbel_operator.hub.planning.needed_silos import counting, denials, needed
from umbel_operator.hub.planning.participants import SiloStatus, named
from umbel_operator.hub.planning.queued_silos import queued_or_requeuing, queued_silos
from umbel_operator.hub.planning.server_disruptions import is_being_moved
from umbel_operator.hub.planning.turns import next_turn
from umbel_operator.hub.planning.versions import refuse_old_server

ANSWER_SECONDS = 120.0  # how long a live agent may take to say whether a job needs an approval


@dataclass(frozen=True, slots=True)
class JobAdmission:
    """The admission decision for a job that has not ended and is not suspended.

    Attributes:
        condition: The job's condition Admitted.
        turn: The job's position in the hub's queue, or None while the job waits for approvals, or is refused.
        certificates: Whether the job's silos get their certificates.
        until: The Unix time at which the decision may change without any other event.
    """

    condition: Condition
    turn: Turn | None
    certificates: bool
    until: float | None = None

    @property
    def waits(self) -> bool:
        return self.condition.reason in (*reasons.WAITS, reasons.VERSION_MISMATCH)

    @property
    def may_train(self) -> bool:
        return self.condition.status == "True"


def admission(
    obj: Object,
    job: FederatedJob,
    silos: list[SiloStatus],
    *,
    observed: Observed,
    stage: JobStage,
    image_fault: str,
    now: float,
) -> JobAdmission | None:
    """Decides whether the job may start its clients.

    Returns:
        None for a job that is suspended, or whose clients have been told that it has ended.
    """
    if stage.clients != "Running":
        return None
    clients = {client["spec"]["silo"]: client for client in observed.clients.values()}
    quorum = needed(obj, job, observed)
    request = _request(obj, job, silos, observed, quorum)
    if stage.outcome is not None:  # it holds only the silos that still fetch the final model
        request = _request(obj, job, [silo for silo in silos if not silo.has_model], observed, quorum)
        last_turn = observed.queue.turns.get(request.uid)
        holds_silos = last_turn is None or last_turn.stage == "Admitted"
        turn = Turn(replace(request, trains=True), "Admitted") if holds_silos else None
        return JobAdmission(Condition(reasons.ADMITTED, "True", reasons.ADMITTED), turn, True)
    certified = request.admitted or any(client["spec"].get("certificate") for client in clients.values())
    if refusal := refuse_old_server(obj, observed.server, image_fault):
        return JobAdmission(refusal, None, certified)
    waiting = _await_approvals(
        job, silos, quorum=quorum, clients=clients, request=request, certified=certified, now=now
    )
    if waiting is not None:
        return waiting
    answers_due = None
    if not certified and job.spec.approval_wait_seconds:
        request, answers_due = _await_first_reports(request, silos, clients, stage.started or now, now)
    request = replace(request, lacks_members=_lacks_members(job, silos, quorum, request))
    turn = next_turn(request, observed.queue, now)
    certified = certified or turn.stage not in ("Asking", "Waiting")
    condition = _condition(turn)
    if request.lacks_members and condition.reason == reasons.WAITING_FOR_TURN:
        absent = named([f"{silo.participant.name} ({silo.reason})" for silo in counting(job, silos) if not silo.member])
        message = f"other jobs go first, because it cannot reach its quorum of {quorum} without {absent}"
        condition = replace(condition, message=message)
    return JobAdmission(condition, turn, certified, answers_due or turn.until)


def while_waiting(stage: JobStage, verdict: JobAdmission | None, obj: Object, observed: Observed) -> JobStage:
    """Returns the stage without a server and a deadline if the job waits."""
    if verdict is None or not verdict.waits:
        return stage
    # A new job's server starts once, so that a wrong image is found before anybody approves it.
    server = read_summary(obj).condition(reasons.SERVER_READY)
    untried = not server.is_true and server.reason not in (*reasons.WAITS, reasons.SUSPENDED)
    untried = untried and verdict.condition.reason != reasons.VERSION_MISMATCH
    starts_server = untried and observed.server.status is None and verdict.turn is None and not verdict.certificates
    return JobStage(None, None, starts_server, "Suspended", waits=verdict.condition)


def starting_silos(job: FederatedJob, silos: list[SiloStatus]) -> frozenset[str]:
    """Returns the silos that have approved the job, and whose clients are being started or run. Only the server knows
    which of the latter still load their data."""
    if not job.spec.approval_wait_seconds:
        return frozenset()
    approved = (silo for silo in silos if silo.member and silo.reason != silo_reasons.NO_REPORT)
    return frozenset(silo.participant.name for silo in approved if silo.ready or _is_worth_a_wait(silo))


def is_any_pulling(silos: list[SiloStatus]) -> bool:
    """Whether a member is pulling the job's image without an error, or may be."""
    return any(silo.member and _may_be_pulling(silo) for silo in silos)


def _may_be_pulling(silo: SiloStatus) -> bool:
    """An agent reports an eviction until the next pod runs, and so also while that pod's node pulls the image."""
    is_replaced = silo.reason in (*evictions.WAITS, silo_reasons.POD_REPLACED) and not silo.lacks
    return is_replaced or silo.reason == silo_reasons.PULLING_IMAGE


def _is_worth_a_wait(silo: SiloStatus) -> bool:
    """Whether the client is on its way, or its agent retries a database by itself."""
    is_on_its_way = silo_reasons.look_up(silo.reason).starts_soon or _may_be_pulling(silo)
    return is_on_its_way or silo.reason == silo_reasons.DATABASE_UNREACHABLE


# ---- approvals


def _await_approvals(
    job: FederatedJob,
    silos: list[SiloStatus],
    quorum: int,
    clients: Mapping[str, Object],
    request: Request,
    certified: bool,
    now: float,
) -> JobAdmission | None:
    """Returns the verdict on a job that waits for approvals; None if it does not.

    A job whose preparation was denied does not: it needs its server to find out that it has failed.
    """
    pending = [silo.participant.name for silo in silos if silo.category is Category.APPROVAL]
    wait_seconds = job.spec.approval_wait_seconds
    if not pending or not wait_seconds or request.trains or (denials(job, silos) and not request.begun):
        return None
    counted = counting(job, silos)
    members = sum(silo.member for silo in counted)
    until = max(_created(clients[name], now) for name in pending) + wait_seconds
    waits = f"waits for the approval of {named(pending)}"
    possible = members + sum(silo.category is Category.APPROVAL for silo in counted)
    step = "a round" if quorum == (job.spec.rounds.quorum or 1) else "spec.prepare"
    # Approvals that the quorum needs are awaited without a limit. Others are awaited only before the job first runs.
    if members < quorum <= possible:
        approved = sum(silo.member and silo.has_accepted for silo in counted)
        message = f"{waits}; {step} needs {quorum} silos, and {approved} {'has' if approved == 1 else 'have'} approved"
        end = None
    elif now < until and not (certified and (request.admitted or request.begun)):
        message = f"{waits} until {timestamp(until)}; lower spec.approvalWaitSeconds to start sooner"
        if possible < quorum:
            message = f"{waits}; even then, {step} needs {quorum} silos, and only {possible} can take part"
        end = until
    else:
        return None
    return JobAdmission(
        Condition(reasons.ADMITTED, "False", reasons.WAITING_FOR_APPROVAL, message), None, certified, end
    )


def _await_first_reports(
    request: Request, silos: list[SiloStatus], clients: Mapping[str, Object], started: float, now: float
) -> tuple[Request, float | None]:
    """Returns the request of a job that waits for the first reports of live agents, and until when it does."""
    silent = {silo.participant.name for silo in silos if silo.reason == silo_reasons.NO_REPORT}
    due = ANSWER_SECONDS + max((_created(clients.get(name), started) for name in silent), default=-math.inf)
    if now < due:
        return replace(request, asking=True), due
    if silent - clients.keys():  # they are asked once the server has an address; until then other jobs may pass
        return replace(request, asking=True, needs={}), None
    return request, None


def _created(obj: Object | None, otherwise: float) -> float:
    at = obj["metadata"].get("creationTimestamp") if obj else None
    return seconds(at) if at else otherwise


# ---- turns


def _lacks_members(job: FederatedJob, silos: list[SiloStatus], quorum: int, request: Request) -> bool:
    """Whether the job could not use a turn, because too few silos take part to make its quorum.

    A job whose preparation was denied can use one: it needs its server to find out that it has failed.
    """
    if job.spec.pool is not None or request.trains or (denials(job, silos) and not request.begun):
        return False
    return sum(silo.member for silo in counting(job, silos)) < quorum


def _request(obj: Object, job: FederatedJob, silos: list[SiloStatus], observed: Observed, quorum: int) -> Request:
    status = read_summary(obj)
    meta = obj["metadata"]
    members = {silo.participant.name: silo for silo in silos if silo.member}
    sites = {name: observed.silos[name] for name in members}
    needs = {name: _needs(silo.participant, sites[name]) for name, silo in members.items()}
    pausing = frozenset(name for name, silo in members.items() if _frees_room(silo.participant, sites[name]))
    counted = counting(job, members.values())
    ready = sum(silo.ready for silo in counted)
    returning = queued_or_requeuing([silo for silo in counted if not silo.ready], observed)
    coming = sum(silo_reasons.look_up(silo.reason).starts_soon for silo in counted)
    trains = _trains(obj, observed)
    waits_for_queue = _round_waits_for_queue(obj, observed)
    waits_for_pull = not status.round.number and is_any_pulling(silos) and not any(it.lacks for it in members.values())
    in_queue = queued_silos(silos)
    with_pods = frozenset(name for name, site in sites.items() if site.has_pods)
    is_below_quorum = not trains and (waits_for_queue or ready < quorum)
    gated = in_queue & with_pods if is_below_quorum else frozenset()
    running = frozenset(name for name in with_pods if members[name].ready and not members[name].pause)
    # Two jobs that continue the same one compete for its volume at the hub as they do for a silo.
    if volume := earlier_job.volume_name(obj, observed):
        needs[f"volume {volume}"] = frozenset()
        gated |= {f"volume {volume}"} if observed.placement.holder else set()
        running |= {f"volume {volume}"} if server_pod.runs(observed.pod) else set()
    return Request(
        names.job_uid(obj),
        (_created(obj, 0.0), meta["namespace"], meta["name"]),
        needs,
        limits={name: site.max_clients for name, site in sites.items() if site.max_clients is not None},
        lacks={name: _lacks(silo.lacks, needs[name]) for name, silo in members.items() if silo.lacks},
        unclear=frozenset(name for name, silo in members.items() if silo.lacks is None),
        starting=frozenset(name for name, silo in members.items() if silo.category is Category.PENDING),
        admitted=_was_admitted(obj),
        begun=bool(status.round.number),
        trains=trains,
        queued=waits_for_queue or waits_for_pull or ready < quorum <= ready + len(returning) or is_being_moved(obj),
        loading=ready + coming >= (max(quorum, len(counted)) if awaits_every_silo(job) else quorum),
        patience=patience_seconds(job.spec.rounds.timeout_seconds, is_pool=job.spec.pool is not None),
        gated=gated,
        running=running if gated else frozenset(),
        in_slurm_queue=frozenset(name for name in in_queue - with_pods if sites[name].max_clients is None),
        pausing=pausing,
        paused=frozenset(name for name in pausing if members[name].pause),
    )


def _trains(obj: Object, observed: Observed) -> bool:
    """Whether the job is training. A preparation counts as training, and a round that waits for queued silos does not.

    A server that runs but cannot be reached is assumed to continue as before.
    """
    if observed.server.status is not None or not server_pod.runs(observed.pod):
        is_preparing = observed.server.reported.reason == PREPARING
        return is_preparing or (is_training(observed.server) and not waits_for_queued_silos(observed.server))
    before = observed.queue.turns.get(names.job_uid(obj))
    return before.request.trains if before is not None else _was_admitted(obj)


def _round_waits_for_queue(obj: Object, observed: Observed) -> bool:
    """Whether the job's server waits for queued silos. As in `_trains`, an unreachable server continues as before."""
    if observed.server.status is not None or not server_pod.runs(observed.pod):
        return waits_for_queued_silos(observed.server)
    before = observed.queue.turns.get(names.job_uid(obj))
    return before is not None and before.request.queued and not before.request.trains


def _was_admitted(obj: Object) -> bool:
    return read_summary(obj).condition(reasons.ADMITTED).is_true


def _needs(participant: Participant, site: SiloState) -> frozenset[str]:
    """Returns the scarce resources that the participant's client occupies in its silo.

    Only in Kubernetes does a client hold devices while it waits for others. Slurm has a queue of its own.
    """
    devices = _devices(participant) if site.has_pods else set()
    places = {CLIENT_SLOT} if site.max_clients is not None else set()
    return frozenset(devices | places)


def _devices(participant: Participant) -> set[str]:
    amounts = {**participant.resources.requests, **participant.resources.limits}
    return {name for name, amount in amounts.items() if is_device(name) and str(amount) != "0"}


def _frees_room(participant: Participant, site: SiloState) -> bool:
    """Whether the client's pause frees room that only the hub can keep for it: a pod's, or a machine's GPU."""
    return site.pauses and not site.uses_slurm and (site.has_pods or bool(_devices(participant)))


def _lacks(reported: tuple[str, ...], needs: frozenset[str]) -> frozenset[str]:
    """Returns the resources that a silo reports as lacking, with `ANYTHING` for each that is not in ``needs``.

    A resource that the manifest does not name comes from the site's defaults, so every client there uses it.
    """
    return frozenset(name if name in needs else ANYTHING for name in reported)


def _condition(turn: Turn) -> Condition:
    if turn.stage == "Admitted":
        return Condition(reasons.ADMITTED, "True", reasons.ADMITTED)
    if turn.stage == "Asking":
        return Condition(reasons.ADMITTED, "False", reasons.STARTING, "its silos have not answered yet")
    if turn.stage == "Trying":
        return Condition(reasons.ADMITTED, "False", reasons.STARTING, "the silos are starting their clients")
    if turn.stepped_back is not None and turn.deadlocked_since is not None:
        message = (
            f"it held {named(sorted(turn.busy))} while it was queued behind older jobs that were queued there, so its "
            "clients were stopped; it resumes from its last round once those jobs train"
        )
    elif turn.stepped_back is not None:
        message = "it could not open a round in time, so other jobs go first; then it tries again"
    elif turn.stage == "Blocked":
        message = (
            f"the clients of other jobs have not left {named(sorted(turn.busy))}; it starts automatically after them"
        )
    else:
        message = f"other jobs come first in {named(sorted(turn.busy))}; it starts automatically after them"
    return Condition(reasons.ADMITTED, "False", reasons.WAITING_FOR_TURN, message)
