"""Restores a backup into a hub whose operator is stopped. After an interruption, no job starts until it is repeated.

The operator must be stopped for two reasons. It would start a job from the beginning if it saw the job before its
status is restored. And it would give tokens to agents, which would then see a hub without their FederatedClients and
remove their clients.
"""

import asyncio
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

from umbel.errors import CliError
from umbel_operator.api import names
from umbel_operator.api.conditions import find, seconds
from umbel_operator.api.stored_status import read_summary
from umbel_operator.hub.backups import content, recreated_jobs
from umbel_operator.hub.backups.content import HubBackup
from umbel_operator.hub.backups.revoked_keys import find_revoked
from umbel_operator.hub.ca import rotation
from umbel_operator.hub.join import api as join_api
from umbel_operator.hub.join import decisions
from umbel_operator.hub.planning.job_stage import recorded_outcome
from umbel_operator.kube import (
    DEPLOYMENT,
    LEASE,
    NAMESPACE,
    PVC,
    SECRET,
    SERVICE_ACCOUNT,
    SILO,
    Kube,
    Object,
    kind_of,
    silo_access,
)
from umbel_operator.service.health import HEARTBEAT

MANAGER = "umbel-hub-restore"
OPERATOR = "umbel-operator"  # its Deployment, and by default its account
STOPPED_SECONDS = 30.0  # without a heartbeat; a second operator would have taken over by then


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of a restore.

    Attributes:
        revoked: The silos whose keys were left out, each with the evidence that its key was revoked.
    """

    jobs: int
    revoked: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class LiveSilos:
    """The silos that the hub has before the restore.

    Attributes:
        has_members: Whether any silo has joined this hub. Keys from an interrupted restore do not count.
    """

    names: set[str]
    invitations: Mapping[str, Object]
    has_members: bool


async def restore(
    kube: Kube, backup: HubBackup, namespace: str, skipped: Collection[str], newer: Iterable[tuple[Path, HubBackup]]
) -> Restored:
    """Writes the backup's objects into the hub.

    Args:
        skipped: The jobs to leave out, as namespace/name.
        newer: Later backups, which may show that a key was revoked.

    Raises:
        CliError: Before anything is written, with one line for each obstacle.
        ApiError: If a request fails.
    """
    jobs = [job for job in backup.jobs if _title(job) not in skipped]
    await require_hub(kube, namespace)
    is_stopped = not await _operator_fault(kube, namespace, wait=False)
    silos = await _check(kube, backup, namespace, skipped)
    if not is_stopped:  # the operator may have changed the hub until the wait ended
        silos = await _check(kube, backup, namespace, skipped)
    revoked = find_revoked(backup, silos.invitations, newer)
    meta = backup.authority["metadata"]
    marked = {
        **meta,
        "namespace": namespace,
        "annotations": {**meta.get("annotations", {}), rotation.RESTORING: "true"},
    }
    await kube.apply({**backup.authority, "metadata": marked}, manager=MANAGER)
    for silo in backup.silos:
        name = silo["metadata"]["name"]
        await _restore_silo(kube, silo, is_revoked=name in revoked)
        await silo_access.make(kube, name, manager=f"{MANAGER}-access", renews_itself=name not in backup.invitations)
    for volume in backup.volumes:
        meta = volume["metadata"]
        notes = {"labels": meta["labels"], "annotations": _umbel_annotations(volume)}
        await kube.patch(PVC, meta["name"], meta["namespace"], {"metadata": notes})
    for job in jobs:
        await _restore_job(kube, job)
    uids = set(map(names.job_uid, jobs))
    trusted = backup.silo_names - revoked.keys()  # a FederatedClient admits the key of its silo's client
    for client in backup.clients:
        if client["spec"]["job"]["uid"] in uids and client["spec"]["silo"] in trusted:
            await _restore_client(kube, client)
    # The keys come last, because scheduled backups resume as soon as the hub has one.
    for name, invitation in backup.invitations.items():
        if name in trusted and not decisions.invitation(silos.invitations.get(name)):
            await kube.apply(invitation, manager=MANAGER)
    await kube.patch(SECRET, rotation.CA_SECRET, namespace, {"metadata": {"annotations": {rotation.RESTORING: None}}})
    return Restored(len(jobs), revoked)


# ---- obstacles


async def require_hub(kube: Kube, namespace: str) -> None:
    """Raises CliError unless the hub is installed in the namespace, whose readers would get the CA's key."""
    for kind, name in ((SECRET, rotation.CA_SECRET), (DEPLOYMENT, OPERATOR), (SERVICE_ACCOUNT, OPERATOR)):
        if await kube.get(kind, name, namespace):
            return
    raise CliError(f"namespace {namespace} has no hub; install the hub's chart, or specify its namespace with -n")


async def _check(kube: Kube, backup: HubBackup, namespace: str, skipped: Collection[str]) -> LiveSilos:
    """Raises CliError with one line for each obstacle. Waits for an operator that has only just stopped."""
    silos = await _read_silos(kube, backup)
    faults = [await _foreign_fault(kube, backup, namespace, silos)]
    faults += [f"--skip {name}: the backup has no such job" for name in {*skipped} - {*map(_title, backup.jobs)}]
    for job in backup.jobs:
        if _title(job) not in skipped:
            faults.append(await _job_fault(kube, job, hub_has_members=silos.has_members))
    faults.insert(0, await _operator_fault(kube, namespace, wait=not any(faults)))
    if any(faults):
        raise CliError("\n".join(filter(None, faults)))
    return silos


async def _read_silos(kube: Kube, backup: HubBackup) -> LiveSilos:
    silos = {silo["metadata"]["name"]: silo for silo in await kube.list(SILO)}
    invitations = {}
    has_members = any(map(content.has_reported, silos.values()))
    for name in silos:
        namespace = names.silo_namespace(name)
        if secret := await kube.get(SECRET, decisions.SECRET, namespace):
            invitations[name] = secret
        has_new_key = content.registered_key(secret) not in ("", content.registered_key(backup.invitations.get(name)))
        has_members = has_members or has_new_key or bool(await _heartbeat(kube, names.AGENT, namespace))
    return LiveSilos(set(silos), invitations, has_members)


async def _operator_fault(kube: Kube, namespace: str, *, wait: bool) -> str:
    """Returns an error message if the operator may still be running, and otherwise "".

    Args:
        wait: Whether to wait until a recent heartbeat is either renewed or has become old.
    """
    first = await _heartbeat(kube, HEARTBEAT, namespace)
    renewed = first
    deployment = await kube.get(DEPLOYMENT, OPERATOR, namespace)
    # The pod of a Deployment that was scaled to zero may renew the heartbeat during its grace period.
    may_renew_until = kube.now() + STOPPED_SECONDS if deployment and not deployment["spec"]["replicas"] else 0.0
    while renewed and kube.now() - seconds(renewed) <= STOPPED_SECONDS:
        if not wait or (renewed != first and seconds(renewed) > may_renew_until):
            command = f"kubectl scale deployment {OPERATOR} -n {namespace} --replicas=0"
            return f"the operator is running, or has stopped less than 30 s ago; stop it with `{command}`"
        await asyncio.sleep(1)
        renewed = await _heartbeat(kube, HEARTBEAT, namespace)
    return ""


async def _heartbeat(kube: Kube, lease: str, namespace: str) -> str | None:
    return ((await kube.get(LEASE, lease, namespace) or {}).get("spec") or {}).get("renewTime")


async def _foreign_fault(kube: Kube, backup: HubBackup, namespace: str, silos: LiveSilos) -> str:
    """Checks that the backup fits this hub. A new hub has made a CA of its own, which may be replaced while no silo
    uses it."""
    trust_domain = await content.read_trust_domain(kube, namespace)
    if trust_domain and backup.trust_domain not in ("", trust_domain):
        return (
            f"this hub has the trust domain {trust_domain}, but the backup has {backup.trust_domain}; set trustDomain "
            "in the hub's chart, or specify another backup"
        )
    live = await kube.get(SECRET, rotation.CA_SECRET, namespace)
    if live is None or live.get("data") == backup.authority["data"]:
        return ""
    if silos.has_members:
        return "silos have joined this hub, and it has a different CA from the backup; restore into a new hub"
    if silos.names and silos.names.isdisjoint(backup.silo_names):
        return "the backup has none of this hub's Silos, and a different CA; specify a backup of this hub"
    return ""


async def _job_fault(kube: Kube, job: Object, *, hub_has_members: bool) -> str:
    meta = job["metadata"]
    title = _title(job)
    otherwise = f"or skip the job with --skip {title}"
    if await kube.get(NAMESPACE, meta["namespace"]) is None:
        return f"{title}: its namespace is missing; create it, {otherwise}"
    live = await _live(kube, job)
    if live is not None and recreated_jobs.is_recreated(live, job):
        conflict = recreated_jobs.find_conflict(live, job, hub_has_members=hub_has_members)
        if conflict:
            return f"{title}: {conflict}, {otherwise}"
    status = read_summary(job)
    rounds = status.round.number
    volume = names.model_volume(meta["name"], names.job_uid(job))
    if rounds and not recorded_outcome(status) and await kube.get(PVC, volume, meta["namespace"]) is None:
        return f"{title}: PersistentVolumeClaim {volume} with its {rounds} rounds is missing; restore it, {otherwise}"
    earlier = status.continues
    if earlier and not rounds and not recorded_outcome(status):
        volume = names.model_volume(earlier.name, earlier.uid)
        if await kube.get(PVC, volume, meta["namespace"]) is None:
            return f"{title}: PersistentVolumeClaim {volume}, which it continues, is missing; restore it, {otherwise}"
    return ""


# ---- writing


async def _restore_silo(kube: Kube, silo: Object, *, is_revoked: bool) -> None:
    live = await _create(kube, silo, MANAGER)
    if not content.has_reported(live):
        await _add_what_git_lacks(kube, live, silo)
    joined = find((silo.get("status") or {}).get("conditions"), join_api.JOINED)
    if joined and not is_revoked and not find((live.get("status") or {}).get("conditions"), join_api.JOINED):
        await _write_status(kube, silo, {"conditions": [joined]}, join_api.MANAGER)


async def _restore_job(kube: Kube, job: Object) -> None:
    """Restores a job, unless the hub still has it: what the hub has is newer than the backup."""
    live = await _live(kube, job)
    if live is not None:
        if not recreated_jobs.is_recreated(live, job):
            return
        await recreated_jobs.reset(kube, live)
    await _add_what_git_lacks(kube, await _create(kube, job, MANAGER), job)
    await _write_status(kube, job, _without_downtime(job), names.HUB_MANAGER)


async def _restore_client(kube: Kube, client: Object) -> None:
    live = await _create(kube, client, names.HUB_MANAGER)
    if client.get("status") and "status" not in live:
        await _write_status(kube, client, client["status"], names.AGENT_MANAGER)


async def _create(kube: Kube, obj: Object, manager: str) -> Object:
    """Creates the object without its status, unless it exists. Returns the hub's object."""
    body = {name: part for name, part in obj.items() if name != "status"}
    return await _live(kube, obj) or await kube.apply(body, manager=manager)


async def _add_what_git_lacks(kube: Kube, live: Object, saved: Object) -> None:
    """Restores what Umbel's commands had written into a recreated Silo or job: annotations, and a suspension."""
    present = live["metadata"].get("annotations") or {}
    changes: Object = {}
    if missing := {name: text for name, text in _umbel_annotations(saved).items() if name not in present}:
        changes["metadata"] = {"annotations": missing}
    if saved["spec"].get("suspend") and not live["spec"].get("suspend"):
        changes["spec"] = {"suspend": True}
    if changes:
        await kube.patch(kind_of(saved), saved["metadata"]["name"], saved["metadata"].get("namespace"), changes)


async def _write_status(kube: Kube, obj: Object, status: Object, manager: str) -> None:
    """Applies a status as the ``manager`` that changes it later, because only a field's manager can remove it."""
    meta = {name: obj["metadata"][name] for name in ("name", "namespace") if name in obj["metadata"]}
    head = {"apiVersion": obj["apiVersion"], "kind": obj["kind"], "metadata": meta}
    await kube.apply_status({**head, "status": status}, manager=manager)


def _without_downtime(job: Object) -> Object:
    """Returns a running job's status without its start time, so that the hub's downtime does not count toward its
    deadline. The job's server still knows how long the job was active."""
    has_ended = recorded_outcome(read_summary(job)) is not None
    return {name: part for name, part in job["status"].items() if has_ended or name != "startTime"}


def _umbel_annotations(obj: Object) -> dict[str, str]:
    annotations = obj["metadata"].get("annotations") or {}
    return {name: text for name, text in annotations.items() if name.startswith(names.PREFIX)}


async def _live(kube: Kube, obj: Object) -> Object | None:
    return await kube.get(kind_of(obj), obj["metadata"]["name"], obj["metadata"].get("namespace"))


def _title(job: Object) -> str:
    return f"{job['metadata']['namespace']}/{job['metadata']['name']}"
