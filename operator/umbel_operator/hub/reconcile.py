"""The hub's decisions about one FederatedJob: given what exists, what has to be written next.

The operator can be killed between any two writes, and its watches can repeat or skip events. So it does not react to
single events. It compares what the job should have with what it has, and plans the difference. This module is that
comparison. It does no IO and reads no clock, so a test can play any order of events against it. `control/reader.py`
gathers its input, and `control/executor.py` carries out its plan.

One reconcile does this:

1. It parses the manifest, and finds the job's stage, the state of each silo, and whether the job has to wait.
2. It builds the objects that the job should have: those of the server, and a FederatedClient for each silo.
3. It plans the writes that are missing, and last of all the new status.

It promises:

- Once a plan is carried out, the next reconcile plans nothing until something changes or a deadline passes. If a plan
  was interrupted, the next one has the rest.
- An object that belongs to somebody else is never written or deleted (`planning/ownership.py`).
- A running job keeps the strategy's defaults with which it started, so a later release does not change the terms that
  its silos have approved.
"""

import json
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from cryptography import x509

from umbel import job as manifest
from umbel.common.contracts.pinned_keys import NO_KEY, fingerprint
from umbel.common.contracts.releases import is_newer
from umbel.job import Fault, FederatedJob, JobError
from umbel.manifest.changes import changed_settings
from umbel.manifest.fields.job import DEFAULTS_RELEASE
from umbel.manifest.migration import has_rules_of, migrate
from umbel.manifest.resolve import usual_updates
from umbel.status import job_reasons as reasons
from umbel_operator.api import evictions, names
from umbel_operator.api.client_status import read_client_status
from umbel_operator.api.conditions import Condition, seconds
from umbel_operator.api.digest import digest
from umbel_operator.api.job_status import FederatedJobStatus, StatusSummary
from umbel_operator.api.stored_status import read_status
from umbel_operator.hub.manifests import server
from umbel_operator.hub.manifests.common import JobIdentity
from umbel_operator.hub.observed import Object, Observed, ServerInstructions, key
from umbel_operator.hub.planning import earlier_job, late_edits, objects, server_pod
from umbel_operator.hub.planning.admission import admission, is_any_pulling, starting_silos, while_waiting
from umbel_operator.hub.planning.endpoint import endpoint
from umbel_operator.hub.planning.job_stage import (
    defaults_in,
    has_begun,
    job_stage,
    lingers,
    recorded_outcome,
)
from umbel_operator.hub.planning.objects import is_terminating
from umbel_operator.hub.planning.participants import (
    SiloStatus,
    refuse_unsupported_agent,
    selected,
    silo_statuses,
)
from umbel_operator.hub.planning.plan import (
    REST_SECONDS,
    RESYNC_SECONDS,
    Action,
    Apply,
    Delete,
    InstructServer,
    JobPlan,
    RecordEvent,
    SetStatus,
)
from umbel_operator.hub.planning.queued_silos import crashed_silos, queued_silos, requeuing_silos
from umbel_operator.hub.planning.server_disruptions import with_disruption
from umbel_operator.hub.planning.server_pod import NODE_LOST_SECONDS, PodState
from umbel_operator.hub.planning.timeouts import timeouts_to_send
from umbel_operator.hub.planning.versions import find_mismatch, is_old_server, operator_too_old
from umbel_operator.hub.planning.view import JobView
from umbel_operator.hub.settings import HubSettings
from umbel_operator.hub.status import incomplete
from umbel_operator.hub.status.job import build_status
from umbel_operator.hub.status.results import released_model
from umbel_operator.hub.status.writes import report_malformed, status_actions

GOING_SECONDS = 2.0  # how often objects are checked that the API server is about to delete


def reconcile(obj: Object, observed: Observed, settings: HubSettings, now: float) -> JobPlan:
    """Returns the plan for one job.

    Args:
        obj: The FederatedJob as the API server stores it.
        now: The Unix time.
    """
    before = read_status(obj)
    if before.is_unreliable:  # it may have lost the job's outcome, for example, and the job would then run again
        remedy = "the operator leaves this job alone until you correct it with `kubectl edit --subresource=status`"
        return JobPlan((report_malformed(before.malformed, remedy),))
    outcome = recorded_outcome(before)
    if is_newer(defaults_in(before), than=DEFAULTS_RELEASE) and outcome is None:
        return _plan_newer_job(obj, before, settings, now)
    pod = server_pod.pod_state(
        observed.pod,
        observed.config_failures,
        observed.pod_refused,
        scaled_down=observed.scaled_down,
        last_reason=before.condition(reasons.SERVER_READY).reason,
    )
    pod = with_disruption(pod, obj, observed)
    if observed.placement.holder and not (observed.placement.is_brief and pod.reason in evictions.WAITS):
        pod = PodState(reasons.VOLUME_IN_USE, f"its pod is waiting for a volume that {observed.placement.holder} uses")
    plan = _plan_job(obj, before, observed, pod, settings, now)
    if outcome is None or not _expired(obj, before, now) or lingers(outcome, obj, observed, pod, now):
        return plan
    # The job's time to live is over. It is deleted only once its volume says where the model is.
    volume_writes = [
        action for action in plan.actions if isinstance(action, Apply) and action.obj["kind"] == "PersistentVolumeClaim"
    ]
    return replace(plan, actions=tuple(volume_writes)) if volume_writes else JobPlan(delete_job=True)


def _plan_job(
    obj: Object, before: FederatedJobStatus, observed: Observed, pod: PodState, settings: HubSettings, now: float
) -> JobPlan:
    meta = obj["metadata"]
    identity = JobIdentity(meta["name"], meta["namespace"], names.job_uid(obj), meta["uid"])
    running = running_spec(identity, observed)
    try:
        parsed = _parse_job(obj, before, running, settings)
        job, shortage = _resolve_silos(parsed, observed, running)
        edits = late_edits.find_edits(obj, before, job, running, observed) if job is not None else ()
        if edits and running is not None:
            parsed = _parse_job(late_edits.undo_edits(obj, edits, running), before, running, settings)
            job, shortage = _resolve_silos(parsed, observed, running)
        if parsed.spec.continue_from and before.continues is None and not recorded_outcome(before):
            return _plan_wait_for_earlier_job(obj, before, parsed, observed, now)
    except JobError as error:
        return _plan_invalid_job(obj, before, observed, settings, running=running, error=error, now=now)
    if job is None and recorded_outcome(before):
        return JobPlan(again=_until_expired(obj, before, now))
    if job is None:
        return _with_status(before, _waiting_status(obj, before, parsed, reasons.TOO_FEW_SILOS, shortage, now))
    silos = _silo_statuses(job, identity, observed, settings)
    stage = job_stage(obj, job, silos, observed=observed, pod=pod, now=now)
    # A job with rounds is not stopped, so that its server recovers once the edit that it rejects is undone.
    image_fault = pod.message if pod.reason == reasons.VERSION_MISMATCH and not before.round.number else ""
    verdict = admission(obj, job, silos, observed=observed, stage=stage, image_fault=image_fault, now=now)
    stage = while_waiting(stage, verdict, obj, observed)
    url, waiting = endpoint(job, observed, before.endpoint)
    if stage.outcome is not None:
        url = url or before.endpoint or None  # its load balancer has been released
    view = JobView(
        obj=obj,
        before=before,
        identity=identity,
        job=job,
        observed=observed,
        settings=settings,
        stage=stage,
        silos=silos,
        url=url,
        model=released_model(identity, job, observed.server.reported, stage, before.model),
        now=now,
        admission=verdict,
        late_edits=edits,
    )
    return _plan_writes(view, pod, waiting)


def _plan_writes(view: JobView, pod: PodState, waiting: str) -> JobPlan:
    """Plans the writes that a valid job lacks. ``waiting`` is what the server's address waits for."""
    stage = view.stage
    wanted = objects.wanted_objects(view)
    settled = objects.settled_objects(view, wanted)
    actions = [*objects.writes(view, [target for target in wanted if key(target) not in settled])]
    actions += objects.clients_to_delete(view)
    actions += objects.lost_pod(view)
    actions += _plan_server_instructions(view)
    # A write that is no longer needed, as after an edit was reverted, has not failed.
    failures = {index: failure for index, failure in view.observed.write_failures.items() if index not in settled}
    current = replace(view, observed=replace(view.observed, write_failures=failures))
    actions += status_actions(view.before, build_status(current, pod, waiting))
    lingering = stage.outcome is not None and stage.server_runs
    turn = view.admission.turn if view.admission else None
    return JobPlan(tuple(actions), _seconds_until_next_reconcile(view), settled=settled, lingers=lingering, turn=turn)


def _silo_statuses(
    job: FederatedJob, identity: JobIdentity, observed: Observed, settings: HubSettings
) -> list[SiloStatus]:
    clients = {}
    write_failures = {}
    refused = set()
    for silo in (participant.name for participant in job.spec.silos):
        name = names.client(settings.trust_domain, identity.namespace, identity.name, silo)
        if name in observed.clients:
            clients[silo] = observed.clients[name]
        failure = observed.write_failures.get(("FederatedClient", names.silo_namespace(silo), name))
        if failure is not None:
            write_failures[silo] = failure.message
        elif (fault := observed.request_faults.get(name)) is not None:
            write_failures[silo] = f"its certificate request is refused: {fault}"
            refused.add(silo)
    statuses = silo_statuses(
        participants=job.spec.silos,
        namespace=identity.namespace,
        silos=observed.silos,
        clients=clients,
        write_failures=write_failures,
        refused=refused,
    )
    return [
        refuse_unsupported_agent(silo, observed.silos, settings.version, has_client=silo.participant.name in clients)
        for silo in statuses
    ]


# ---- the manifest


def _parse_job(obj: Object, before: FederatedJobStatus, running: Object | None, settings: HubSettings) -> FederatedJob:
    """Parses the job, and gives it the image and the defaults with which it started. Raises JobError."""
    parsed = _with_image(manifest.parse(_manifest(obj)), running, settings)
    parsed = _with_first_defaults(parsed, running)
    parsed = migrate(parsed, defaults_in(before))
    _check_config_unchanged(parsed, running)
    _refuse_home_folder(parsed)
    return parsed


def _refuse_home_folder(job: FederatedJob) -> None:
    """Raises JobError if the model would be written to the home folder of the server's pod."""
    if has_rules_of(job, "0.12") and job.spec.model.output.uri.removeprefix("file://").startswith("~"):
        fault = "begins with ~, and a server's home folder is deleted with its pod"
        remedy = "specify an object store, or remove the field and use `umbel model get`"
        raise JobError([Fault("spec.model.output.uri", fault, remedy)])


def _manifest(obj: Object) -> dict[str, Any]:
    meta = {"name": obj["metadata"]["name"], "namespace": obj["metadata"]["namespace"]}
    return {"apiVersion": obj["apiVersion"], "kind": obj["kind"], "metadata": meta, "spec": obj["spec"]}


def _with_image(parsed: FederatedJob, running: Object | None, settings: HubSettings) -> FederatedJob:
    """Gives an analysis the stock image. One that runs keeps its image, which its silos have approved. Raises
    JobError."""
    spec = parsed.spec
    if spec.analysis is None or spec.prepare is not None or spec.app.image is not None:
        return parsed
    image = (running or {}).get("app", {}).get("image") or settings.analysis_image
    if not image:
        raise JobError([Fault("spec.app.image", "is missing, and the hub has no analysisImage", "specify an image")])
    app = spec.app.model_copy(update={"image": image})
    return parsed.model_copy(update={"spec": spec.model_copy(update={"app": app})})


def _with_first_defaults(parsed: FederatedJob, running: Object | None) -> FederatedJob:
    """Gives a running job the strategy's defaults with which it started. A later release may have other ones, which
    would restart the server and change the terms that the silos have approved."""
    if running is None or running["strategy"]["name"] != parsed.spec.strategy.name:
        return parsed
    strategy = parsed.spec.strategy
    rounds = parsed.spec.rounds
    first_parameters = {name: float(value) for name, value in running["strategy"]["parameters"].items()}
    of_strategy = {
        "parameters": first_parameters | dict(strategy.parameters),
        "weighting": strategy.weighting or running["strategy"].get("weighting"),
    }
    of_rounds = {
        "partial_updates": rounds.partial_updates or running["rounds"].get("partialUpdates"),
        "selection": rounds.selection or running["rounds"].get("selection"),
    }
    sections = {"strategy": strategy.model_copy(update=of_strategy), "rounds": rounds.model_copy(update=of_rounds)}
    return parsed.model_copy(update={"spec": parsed.spec.model_copy(update=sections)})


def _resolve_silos(parsed: FederatedJob, observed: Observed, running: Object | None) -> tuple[FederatedJob | None, str]:
    """Returns the job with its participants and "", or None and what the job waits for. Raises JobError."""
    if parsed.spec.silo_selector is None:
        return manifest.resolve(parsed), ""
    manifest.resolve(parsed)  # checks everything that does not depend on the selected silos
    if parsed.spec.suspend and not observed.objects:
        return None, "its silos are chosen when it is resumed"
    chosen = selected(parsed, observed.silos, running, observed.clients.values())
    least = max(parsed.spec.rounds.updates or 0, parsed.spec.rounds.quorum or 0)
    if len(chosen) < least:
        return None, f"spec.siloSelector matches {len(chosen)} silos with that dataset; {least} are needed"
    with_silos = parsed.spec.model_copy(update={"silos": chosen, "silo_selector": None})
    return manifest.resolve(parsed.model_copy(update={"spec": with_silos})), ""


def _plan_wait_for_earlier_job(
    obj: Object, before: FederatedJobStatus, parsed: FederatedJob, observed: Observed, now: float
) -> JobPlan:
    """Waits for the earlier job, and then records it. Raises JobError."""
    waits = earlier_job.awaited(parsed, observed, before.awaited_uid)
    if waits:
        waiting = _waiting_status(obj, before, parsed, reasons.WAITING_FOR_EARLIER_JOB, waits, now)
        if observed.earlier_job is not None:
            waiting = replace(waiting, awaited_uid=names.job_uid(observed.earlier_job))
        return _with_status(before, waiting)
    record = earlier_job.record(parsed, observed)
    after = replace(before, awaited_uid="", continues=record)
    return JobPlan((SetStatus(after.as_json()), earlier_job.announce(record, observed)), 0.0)


def _plan_newer_job(obj: Object, before: FederatedJobStatus, settings: HubSettings, now: float) -> JobPlan:
    """Leaves the objects of a job alone that began before a rollback, since this release has other defaults."""
    message = find_mismatch("the job", before.defaults, settings.version)
    return _with_status(before, incomplete.mismatch_status(before, before, obj["metadata"]["generation"], message, now))


def _plan_invalid_job(
    obj: Object,
    before: FederatedJobStatus,
    observed: Observed,
    settings: HubSettings,
    running: Object | None,
    error: JobError,
    now: float,
) -> JobPlan:
    """Plans for a job whose spec is invalid. A new job fails, or waits if the operator is too old for it. A running job
    goes on with the spec that it had, and a condition says what is wrong with the new one."""
    generation = obj["metadata"]["generation"]
    fault = str(error)
    mismatch = operator_too_old(error.unknown_fields)
    reason = reasons.VERSION_MISMATCH if mismatch else reasons.INVALID_SPEC
    refused = Condition(reasons.SPEC_ACCEPTED, "False", reason, mismatch or fault)

    def write_with_refusal(after: FederatedJobStatus) -> list[Action]:
        return status_actions(before, incomplete.with_rejected_edit(before, after, generation, refused, now))

    if running is not None and isinstance(obj["spec"].get("suspend"), bool):
        running = {**running, "suspend": obj["spec"]["suspend"]}  # a job can be suspended although its spec is invalid
    if running is not None and running != obj["spec"]:
        plan = reconcile({**obj, "spec": running}, observed, settings, now)
        written = [read_status({"status": action.status}) for action in plan.actions if isinstance(action, SetStatus)]
        others = [action for action in plan.actions if not isinstance(action, SetStatus | RecordEvent)]
        return replace(
            plan, actions=(*others, *write_with_refusal(written[0] if written else before)), delete_job=False
        )
    if has_begun(obj, observed) and not recorded_outcome(before):
        # The server trains with a spec that is not known any more. It is left alone until the new one is corrected.
        return JobPlan(tuple(write_with_refusal(before)))
    deletions = _stop_server_and_clients(obj, observed)
    if recorded_outcome(before):
        return JobPlan(deletions, _until_expired(obj, before, now))
    if mismatch:
        return _with_status(before, incomplete.mismatch_status(before, FederatedJobStatus(), generation, mismatch, now))
    after = incomplete.invalid_status(before, generation, fault, now)
    return JobPlan((*deletions, *status_actions(before, after)), _until_expired(obj, after, now))


def _stop_server_and_clients(obj: Object, observed: Observed) -> tuple[Action, ...]:
    """Stops what still runs of a job that has neither a valid spec nor an earlier one."""
    meta = obj["metadata"]
    name = names.server(meta["name"])
    stateful_set = observed.objects.get(("StatefulSet", meta["namespace"], name))
    deletions = []
    if stateful_set and not is_terminating(stateful_set["metadata"]):
        deletions.append(Delete("StatefulSet", meta["namespace"], name, stateful_set["metadata"]["uid"]))
    for client in (client["metadata"] for client in observed.clients.values()):
        if not is_terminating(client):
            deletions.append(Delete("FederatedClient", client["namespace"], client["name"], client["uid"]))
    return tuple(deletions)


def _check_config_unchanged(parsed: FederatedJob, running: Object | None) -> None:
    """Checks the immutable fields that a rule of the CustomResourceDefinition cannot cover. Raises JobError."""
    if running is None:
        return
    silos = {silo["name"]: silo.get("config") or {} for silo in running.get("silos") or ()}
    changed = list(changed_settings(silos, parsed))
    if (running["app"].get("config") or {}) != parsed.spec.app.config:
        changed.insert(0, "spec.app.config")
    if running.get("data") != (parsed.spec.data and parsed.spec.data.model_dump(mode="json")):
        changed.append("spec.data")  # the API server compares these lists without their order
    if changed:
        remedy = "change it back, or apply a new job, which may continue this one with spec.continueFrom"
        raise JobError(Fault(path, "cannot change once the job exists", remedy) for path in changed)


def _waiting_status(
    obj: Object, before: FederatedJobStatus, parsed: FederatedJob, reason: str, message: str, now: float
) -> FederatedJobStatus:
    generation = obj["metadata"]["generation"]
    return incomplete.waiting_status(before, generation, reason, message, is_suspended=parsed.spec.suspend, now=now)


def _expired(obj: Object, status: StatusSummary, now: float) -> bool:
    at = _expires(obj, status)
    return at is not None and now >= at


def _until_expired(obj: Object, status: StatusSummary, now: float) -> float:
    at = _expires(obj, status)
    return RESYNC_SECONDS if at is None else max(1.0, min(RESYNC_SECONDS, at - now))


def _expires(obj: Object, status: StatusSummary) -> float | None:
    """Returns when a job that has ended is to be deleted."""
    ttl = obj["spec"].get("ttlSecondsAfterFinished")
    return seconds(status.completion_time) + ttl if isinstance(ttl, int) and status.completion_time else None


# ---- the server and the status


def _plan_server_instructions(view: JobView) -> Iterator[InstructServer]:
    answer = view.observed.server.status
    if answer is None or answer.has_ended or answer.uid != view.identity.uid:
        return
    if is_old_server(view.observed.server) or (view.admission is not None and not view.admission.may_train):
        return  # a server opens no round before it knows its members
    spec = view.job.spec
    rounds = view.job.spec.rounds
    wanted = ServerInstructions(
        epoch=answer.epoch,
        members=view.awaited_members,
        total=rounds.total,
        deadline=spec.active_deadline_seconds,
        updates=rounds.updates or usual_updates(spec, len(spec.quorum_silos)),
        quorum=rounds.quorum or 1,
        output=spec.model.output.uri,
        queued=queued_silos(view.silos),
        requeuing=requeuing_silos(view.silos, view.observed),
        crashed=crashed_silos(view.silos),
        settings=spec.settings().own,
        keys=pinned_keys(view),
        starting=starting_silos(view.job, view.silos),
        is_pulling=is_any_pulling(view.silos),
        timeouts=timeouts_to_send(view),
    )
    if wanted != view.observed.instructions:
        yield InstructServer(wanted)


def _with_status(before: FederatedJobStatus, after: FederatedJobStatus) -> JobPlan:
    return JobPlan(tuple(status_actions(before, after)))


def _seconds_until_next_reconcile(view: JobView) -> float:
    """Returns the seconds after which time alone may change something."""
    stage = view.stage
    now = view.now
    moments = [RESYNC_SECONDS if stage.server_runs else REST_SECONDS]
    if stage.again is not None:
        moments.append(stage.again)
    if view.admission is not None and view.admission.until is not None:
        moments.append(view.admission.until - now)
    if view.silence is not None and not view.silence.is_reported:
        moments.append(view.silence.seconds_left)
    moments += [failure.until - now for failure in view.observed.write_failures.values() if failure.until > now]
    if any(occupant.is_leaving for occupant in view.observed.occupants.values()):
        moments.append(GOING_SECONDS)
    if view.observed.pod_node_lost is not None:
        moments.append(view.observed.pod_node_lost + NODE_LOST_SECONDS - now)
    ttl = view.job.spec.ttl_seconds_after_finished
    if stage.outcome is not None and ttl is not None and not stage.server_runs:
        moments.append(stage.outcome.at + ttl - now)
    return max(1.0, min(moments))


def pinned_keys(view: JobView) -> dict[str, str]:
    """Finds the key with which each invited silo may call a job's server.

    It is the key of the certificate request in the silo's FederatedClient, which only an agent with a valid token can
    write. A new invitation withdraws the request, and so revokes every certificate that the silo has had.

    Returns the fingerprints by silo.
    """
    invited = (silo for silo in view.awaited_members if view.observed.silos[silo].invited)
    return {silo: _pinned_key(view, view.client(silo)) for silo in invited}


def _pinned_key(view: JobView, name: str) -> str:
    observed = view.observed
    requested = read_client_status(observed.clients.get(name)).certificate_request
    if not requested or name in observed.request_faults or name not in observed.certificates:
        return NO_KEY
    # The hub has signed this certificate for the request. The request itself is the silo's text, and may be anything.
    return fingerprint(x509.load_pem_x509_certificate(observed.certificates[name].encode()).public_key())


def running_spec(job: JobIdentity, observed: Observed) -> Object | None:
    """Finds out with which spec a job's server runs.

    The hub writes that spec into a ConfigMap, from which the server reads it. A digest in the ConfigMap tells whether
    somebody else has changed it. Such a ConfigMap is not trusted: the hub writes it again from the job.

    Returns None if there is no ConfigMap, or if somebody has changed it.
    """
    live = observed.objects.get(("ConfigMap", job.namespace, names.server(job.name))) or {}
    text = (live.get("data") or {}).get(server.MANIFEST)
    if text is None or _spec_digest(live) != digest(server.config_map(job, text, server.log_level_in(live))):
        return None
    spec: Object = json.loads(text)["spec"]
    return spec


def _spec_digest(live: Object) -> str | None:
    return (live["metadata"].get("annotations") or {}).get(names.DIGEST)
