"""Builds the objects that a job is to have, and finds out which have to be written or deleted. Pure."""

import json
from collections.abc import Iterator, Mapping
from dataclasses import replace

from umbel.common.contracts import job_states
from umbel.manifest.fields.scalars import tidy
from umbel.manifest.migration import has_rules_of
from umbel.privacy.terms import JobTerms, needs_terms
from umbel.rounds.reasons import WAITING_FOR_LEDGERS
from umbel.status import job_reasons as reasons
from umbel.status import reasons as silo_reasons
from umbel_operator.api import names
from umbel_operator.api.conditions import seconds, timestamp
from umbel_operator.api.digest import same, stamped
from umbel_operator.api.parts import to_json
from umbel_operator.api.placement import with_pin
from umbel_operator.hub.manifests import client, pod, server
from umbel_operator.hub.manifests.common import resolved_manifest
from umbel_operator.hub.observed import Key, Object, key
from umbel_operator.hub.planning import earlier_job
from umbel_operator.hub.planning.endpoint import server_address
from umbel_operator.hub.planning.labels import add_common_labels, has_common_labels
from umbel_operator.hub.planning.plan import Action, Apply, Delete, Orphan, RecordEvent
from umbel_operator.hub.planning.server_pod import NODE_LOST_SECONDS
from umbel_operator.hub.planning.view import JobView
from umbel_operator.hub.planning.waking import pause_to_wake

COLLECTION_SECONDS = 20.0  # how long a new job waits for the garbage collector to delete the objects of an earlier one


def wanted_objects(view: JobView) -> list[Object]:
    """Returns the job's objects, without the common labels."""
    return [*_server_objects(view), *_clients(view)]


def settled_objects(view: JobView, objects: list[Object]) -> tuple[Key, ...]:
    """Returns the objects that need not be written."""

    def is_settled(obj: Object) -> bool:
        live = _live(view, obj)
        return (
            live is not None and same(obj, live, view.observed.applied.get(key(obj))) and has_common_labels(view, live)
        )

    return tuple(key(obj) for obj in objects if is_settled(obj))


def writes(view: JobView, objects: list[Object]) -> Iterator[Action]:
    """Yields the actions that write ``objects``, which are the objects that are missing or outdated.

    Objects that somebody else owns are left alone, and a failed write is not repeated before its retry time.
    """
    yield from _adopt_uncollected(view)
    for wanted in objects:
        index = key(wanted)
        live = _live(view, wanted)
        occupant = view.observed.occupants.get(index)
        failure = view.observed.write_failures.get(index)
        if failure is not None and view.now < failure.until:
            continue
        if wanted["kind"] == "StatefulSet" and live is None and view.observed.occupants:
            # The pod would start with the manifest and the keys that others have under these names.
            if occupant is not None and occupant.owner == "Job":
                yield Delete("StatefulSet", index[1], index[2], occupant.uid)  # it selects the pods of an earlier job
            continue
        if occupant is None or occupant.owner == "Job":
            uid = live["metadata"]["uid"] if live is not None else occupant.uid if occupant is not None else None
            yield Apply(add_common_labels(view, stamped(wanted), live), uid)


def _adopt_uncollected(view: JobView) -> Iterator[Orphan]:
    """Takes over what the garbage collector has left of an earlier job of this name.

    The collector misses a deletion for good if the job is deleted and applied again while its watch is down, as it is
    for a while after the API server or the CRD has changed. It then sees one job that was updated.
    """
    for (kind, namespace, name), occupant in view.observed.occupants.items():
        if occupant.owner != "Garbage":
            continue
        if view.now > seconds(view.obj["metadata"]["creationTimestamp"]) + COLLECTION_SECONDS:
            yield Orphan(kind, namespace, name, occupant.uid)


def _server_objects(view: JobView) -> Iterator[Object]:
    """Yields the objects in the order in which they need one another. A job that ended before it had a server needs
    none."""
    identity = view.identity
    job = view.job
    observed = view.observed
    ended = view.stage.outcome is not None and not view.stage.server_runs
    if ended and ("StatefulSet", identity.namespace, names.server(identity.name)) not in observed.objects:
        return
    live = observed.objects.get(("Service", identity.namespace, names.server(identity.name)))
    yield server.service(identity, job, view.settings.servers, live, ended=ended)
    yield server.admin_service(identity)
    yield server.network_policy(identity, job, view.settings)
    yield server.service_account(identity)
    live_config = observed.objects.get(("ConfigMap", identity.namespace, names.server(identity.name)))
    yield server.config_map(identity, resolved_manifest(job), server.log_level_to_write(view.settings, live_config))
    if observed.tls is not None:
        yield server.tls_secret(identity, observed.tls)
    stateful_set = pod.stateful_set(identity, job, view.settings, int(view.stage.server_runs))
    earlier = view.before.continues
    if earlier and earlier_job.is_mounted(view.obj, observed):
        stateful_set = pod.with_earlier_job(stateful_set, earlier.name, earlier.uid)
        if job.spec.pool:
            stateful_set = pod.beside_earlier_server(stateful_set, earlier.uid)
    annotations = {
        **_reader_annotations(stateful_set["spec"]["template"]["spec"], view),
        names.TOTAL: str(job.spec.round_cap or 0),
    }
    volume = server.volume(identity, job, {**annotations, **_outcome_annotations(view)})
    if not ended or key(volume) in observed.objects:  # a volume that was removed after the job's end is not made again
        yield volume
    yield with_pin(stateful_set, observed.placement.node)
    yield from server.tls_routes(identity, job, observed.route_version)


def _reader_annotations(server_pod: Object, view: JobView) -> Mapping[str, str]:
    """Returns the annotations from which `umbel model` makes a pod that starts where the server's does, and that the
    same policies admit. It does not get Umbel's labels of the job, by which Services select the server."""
    inherited = ("imagePullSecrets", "nodeSelector", "tolerations", "priorityClassName")
    fields = {name: server_pod[name] for name in inherited if name in server_pod}
    settings = view.settings
    labels = {**settings.labels_for(view.obj), **settings.servers.pod_labels}
    for name, entries in (("labels", labels), ("annotations", settings.servers.pod_annotations)):
        fields |= {name: dict(entries)} if entries else {}
    if settings.reader_image and has_rules_of(view.job, "0.12"):
        fields["image"] = settings.reader_image
    return {names.IMAGE: server_pod["containers"][0]["image"] or "", names.READER: json.dumps(fields, sort_keys=True)}


def _outcome_annotations(view: JobView) -> Mapping[str, str]:
    """Returns the annotations from which `umbel model` finds the final model. They are written before the job's status
    says Complete, because the job may be deleted at any time from then on. If the server has not reported its final
    model, they say only that there is one. Of a failed job they say why it failed."""
    outcome = view.stage.outcome
    model = view.model
    if outcome is None:
        return {}
    if outcome.type == job_states.FAILED:
        failure = {"reason": outcome.reason, "round": model.round if model else None}
        if model and model.best:
            failure["bestRound"] = model.best.round
        return {names.FAILURE: json.dumps(failure)}
    finished = {names.FINISHED: timestamp(outcome.at)}
    if not model:
        return finished
    if model.best and model.best.value is not None:  # as the API server returns it, which turns 1.0 into 1
        model = replace(model, best=replace(model.best, value=tidy(model.best.value)))
    model_json = json.dumps(to_json(replace(model, volume="", uri="")), sort_keys=True)
    return {names.MODEL: model_json, **finished}


def _clients(view: JobView) -> Iterator[Object]:
    """Yields the FederatedClients once the server has an address, so that each is written only once. A load balancer
    may take minutes to get one; then they are written earlier, and silos can ask for certificates meanwhile."""
    address_is_slow = view.job.spec.server.expose.type in ("LoadBalancer", "Gateway")
    terms = JobTerms.for_agents(view.job) if needs_terms(view.job) else None
    waits = view.stage.waits
    turn = view.admission.turn if view.admission else None
    for silo in view.silos:
        if not silo.present or not (view.url or address_is_slow):
            continue
        name = view.client(silo.participant.name)
        if view.stage.outcome is not None and name not in view.observed.clients:
            continue
        if silo.reason in (silo_reasons.SILO_SUSPENDED, silo_reasons.VERSION_MISMATCH):
            desired = "Suspended"
        elif turn is not None and turn.stage in ("Blocked", "Waiting") and turn.runs_in(silo.participant.name):
            desired = "Running"  # the job waits, but this client has to keep its place in the silo's scheduler
        else:
            desired = view.stage.clients
        # The server may wait long for a silo that is offline. Those that have the model need not wait with it.
        is_finished = view.stage.clients == "Finished" or (view.stage.outcome is not None and silo.has_model)
        yield client.federated_client(
            view.identity,
            view.job,
            silo.participant,
            view.settings,
            desired="Finished" if is_finished else desired,
            url=view.url,
            inside=server_address(view.observed.objects, view.obj) if view.settings.entrance else None,
            bundle=view.observed.bundle,
            certificate=view.observed.certificates.get(name) if _is_certified(view, name) else None,
            waiting=waits.reason.removeprefix("WaitingFor") if waits and waits.reason in reasons.WAITS else "",
            terms=terms.for_silo(silo.participant.name).text if terms else "",
            preflight=_puts_off_debits(view),
            continues=to_json(view.before.continues) if view.before.continues else None,
            annotations=view.obj["metadata"].get("annotations"),
            wake=pause_to_wake(view, silo),
        )


def _puts_off_debits(view: JobView) -> bool:
    """Whether silos should not debit their ledgers yet, because the job may still fail its preflight."""
    spec = view.job.spec
    status = view.observed.server.reported
    passed = status.reason == WAITING_FOR_LEDGERS or status.attempt or status.round > 1
    return spec.preflight and spec.privacy.differential_privacy is not None and not passed


def _is_certified(view: JobView, client: str) -> bool:
    """Whether the client gets a certificate. While a job is suspended, one is renewed, but none is given first."""
    if view.admission is not None:
        return view.admission.certificates
    return bool(view.observed.clients.get(client, {}).get("spec", {}).get("certificate"))


def _live(view: JobView, wanted: Object) -> Object | None:
    """Returns the object as the API server has it now."""
    if wanted["kind"] == "FederatedClient":
        return view.observed.clients.get(wanted["metadata"]["name"])
    return view.observed.objects.get(key(wanted))


def clients_to_delete(view: JobView) -> Iterator[Delete]:
    """Deletes the FederatedClients of silos that have left the job, or of another trust domain."""
    present = {view.client(silo.participant.name) for silo in view.silos if silo.present}
    for entry in view.observed.clients.values():
        meta = entry["metadata"]
        failure = view.observed.write_failures.get(key(entry))
        if meta["name"] in present or is_terminating(meta) or (failure is not None and view.now < failure.until):
            continue
        yield Delete("FederatedClient", meta["namespace"], meta["name"], meta["uid"])


def lost_pod(view: JobView) -> Iterator[Action]:
    """Deletes the server's pod by force if its node has been silent for long. The StatefulSet would wait for the node
    forever. Two servers never train at once: the volume attaches to one node only, and each start has a new epoch."""
    lost_since = view.observed.pod_node_lost
    server_pod = view.observed.pod
    if lost_since is None or server_pod is None or view.now < lost_since + NODE_LOST_SECONDS:
        return
    if view.stage.outcome is not None and not view.before.completion_time:
        return  # the pod's exit code may be the only evidence of the outcome, so the status is written first
    meta = server_pod["metadata"]
    if is_terminating(meta) and meta.get("deletionGracePeriodSeconds") == 0:
        return  # it has been deleted by force already
    yield Delete("Pod", meta["namespace"], meta["name"], meta["uid"], force=True)
    yield RecordEvent(
        "Warning", reasons.NODE_LOST, "the server's node is silent for 5 minutes: its pod was deleted by force"
    )


def is_terminating(meta: Object) -> bool:
    """Whether the object is being deleted. A finalizer may keep it, so another deletion would not help."""
    return "deletionTimestamp" in meta
