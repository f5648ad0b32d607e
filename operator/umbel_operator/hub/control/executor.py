"""Carries out the plan of a reconcile, and remembers what this process has written.

Every step may be repeated, because it finds what an earlier try has done. A silo's namespace may be missing, full or
being deleted. So a FederatedClient that cannot be written or deleted fails only its own silo, and is tried again after
a growing pause.
"""

import asyncio
import time
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field, replace
from typing import Any

from umbel.common import backoff
from umbel_operator.api import names
from umbel_operator.api.conditions import shortened, timestamp
from umbel_operator.api.digest import AppliedDigest, digest, stored
from umbel_operator.hub.admin import Admin
from umbel_operator.hub.control.created_fields import count_as_applied
from umbel_operator.hub.observed import Key, Object, ServerInstructions, WriteFailure, key
from umbel_operator.hub.planning.deleted_job import keeps_volume, volume_annotations
from umbel_operator.hub.planning.ownership import belongs, occupant
from umbel_operator.hub.planning.plan import Apply, Delete, InstructServer, JobPlan, Orphan, RecordEvent, SetStatus
from umbel_operator.hub.settings import HubSettings
from umbel_operator.kube import FEDERATED_CLIENT, KINDS, PVC, SERVICE, ApiError, Kube
from umbel_operator.service import logs

LAST = ("StatefulSet", "FederatedClient")  # written after the objects that their pods need
# These kinds are made by a server-side apply that takes over no fields. Each names its job in a field with one owner,
# so an object of somebody else causes a conflict. The other kinds are created, which fails if the name is in use.
APPLIED = ("StatefulSet", "FederatedClient", "TLSRoute")
BY_NAME = {kind.kind: kind for kind in KINDS.values()}
NOT_ABOUT_THE_OBJECT = (0, 401, 429)  # errors that concern every request to the API server
RETRY_SECONDS = (1.0, 300.0)  # the first and the longest pause before a FederatedClient is tried again
MESSAGE_CHARACTERS = 200  # the API server's message about one silo is cut to this length
REFUSALS = (400, 403, 413, 422)  # the statuses with which validation, RBAC, quotas and admission policies refuse


class RefusedWrite(ApiError):
    """The error that the API server refuses a write. Repeating the write does not help until somebody acts."""


def _describe_refusal(index: Key, error: ApiError) -> str:
    """Returns the message for a refused write, or "" if the error is of another kind, such as an outage.

    An admission webhook may choose any status, and one that cannot be called causes a 500.
    """
    if error.status not in REFUSALS and "webhook" not in error.message:
        return ""
    return f"the API server refuses {index[0]} {index[2]}: {error.message or error.reason}"


def _classify_error(index: Key, error: ApiError) -> ApiError:
    """Returns the error of a write to this object, as a `RefusedWrite` if it is one."""
    refusal = _describe_refusal(index, error)
    return RefusedWrite(error.status, error.reason, refusal, error.retry_after, error.fields) if refusal else error


@dataclass(slots=True)
class WriteRecord:
    """The record of what this process has written for one job.

    Attributes:
        applied: The digests of the applied objects.
        instructions: The instructions that were last sent to the job's server.
        failures: The failed writes to FederatedClients.
        invalid: Why the API server rejected an object that the job's server needs.
    """

    applied: dict[Key, AppliedDigest]
    instructions: ServerInstructions | None = None
    failures: dict[Key, WriteFailure] = field(default_factory=dict)
    invalid: str = ""

    def retry_now(self, silos: Collection[str]) -> None:
        """Ends the pauses of these silos' FederatedClients, because the silos have changed."""
        namespaces = {names.silo_namespace(silo) for silo in silos}
        for index, failure in self.failures.items():
            if index[1] in namespaces:
                self.failures[index] = replace(failure, tries=0, until=0.0)

    def failed(self, index: Key, error: ApiError, now: float) -> None:
        tries = self.failures[index].tries + 1 if index in self.failures else 1
        until = now + backoff.pause(tries, *RETRY_SECONDS)
        message = error.message[:MESSAGE_CHARACTERS] or error.reason
        self.failures[index] = WriteFailure(message, tries, until, _describe_refusal(index, error))


class PlanExecutor:
    """The part of the operator that carries out plans. It writes to the API server and to the admin ports of the jobs'
    servers."""

    def __init__(self, kube: Kube, admin: Admin, settings: HubSettings) -> None:
        self._kube = kube
        self._admin = admin
        self._settings = settings

    async def execute(
        self, obj: Object, plan: JobPlan, writes: WriteRecord, address: str | None, wrote: Callable[[Object], None]
    ) -> Object:
        """Carries out the plan, and returns the job as it is afterwards.

        Args:
            writes: Is updated after each step, so that after an error it holds what was done until then.
            address: The address of the server's admin port.
            wrote: Called with each object that was written, as the API server returned it.

        Raises:
            ApiError: If a request to the API server fails; a `RefusedWrite` if it was refused.
            Unreachable: If the job's server does not answer.
        """
        meta = obj["metadata"]
        await self._apply([a for a in plan.actions if isinstance(a, Apply)], obj, writes, wrote)
        for action in plan.actions:
            match action:
                case Delete():
                    await self._delete(action, writes)
                case Orphan():
                    await self._orphan(obj, action)
                case InstructServer(instructions):
                    if address is not None:
                        await self._admin.send(address, meta["name"], meta["namespace"], instructions)
                        writes.instructions = instructions
                case RecordEvent():
                    await self._record_event(obj, action)
                case SetStatus(status):
                    obj = await self.set_status(obj, status)
        if plan.delete_job:
            await self._kube.delete(BY_NAME["FederatedJob"], meta["name"], meta["namespace"], uid=meta["uid"])
        return obj

    async def _orphan(self, job: Object, action: Orphan) -> None:
        unowned = {"metadata": {"uid": action.uid, "ownerReferences": None, "labels": self._settings.labels_for(job)}}
        try:
            await self._kube.patch(BY_NAME[action.kind], action.name, action.namespace, unowned)
        except ApiError as error:
            raise _classify_error((action.kind, action.namespace, action.name), error) from None

    async def _delete(self, action: Delete, writes: WriteRecord) -> None:
        index = (action.kind, action.namespace, action.name)
        grace = 0 if action.force else None
        try:
            await self._kube.delete(
                BY_NAME[action.kind], action.name, action.namespace, uid=action.uid, grace_seconds=grace
            )
        except ApiError as error:
            if action.kind != "FederatedClient" or error.status in NOT_ABOUT_THE_OBJECT:
                raise _classify_error(index, error) from None
            writes.failed(index, error, time.time())
            return
        writes.applied.pop(index, None)
        writes.failures.pop(index, None)

    async def _apply(
        self, wanted: list[Apply], job: Object, writes: WriteRecord, wrote: Callable[[Object], None]
    ) -> None:
        """Writes in two waves: first what pods need, then what makes pods. The writes of a wave run concurrently."""
        last = [action for action in wanted if action.obj["kind"] in LAST]
        for wave in ([action for action in wanted if action.obj["kind"] not in LAST], last):
            calls = (self._apply_one(action, job, writes, wrote) for action in wave)
            for done in await asyncio.gather(*calls, return_exceptions=True):
                if isinstance(done, BaseException):
                    raise done

    async def _apply_one(
        self, action: Apply, job: Object, writes: WriteRecord, wrote: Callable[[Object], None]
    ) -> None:
        wanted = action.obj
        index = key(action.obj)
        try:
            uid = action.uid
            if uid is None and wanted["kind"] == "FederatedClient" and index in writes.failures:
                uid = await self._free_name(wanted, job)
            live = await self._written(wanted, uid)
        except ApiError as error:
            if wanted["kind"] == "FederatedClient" and error.status not in NOT_ABOUT_THE_OBJECT:
                writes.failed(index, error, time.time())
                return
            if error.status == 422 and error.fields and action.uid is None:
                writes.invalid = f"{index[0]} {index[2]} is refused: {error.message}"
            raise _classify_error(index, error) from None
        writes.failures.pop(index, None)
        writes.applied[index] = AppliedDigest(wanted["metadata"]["annotations"][names.DIGEST], stored(live))
        wrote(live)

    async def _written(self, wanted: Object, uid: str | None) -> Object:
        """Writes an object and returns it.

        Args:
            uid: The uid of the existing object, which may be changed. None if the object must not exist yet.

        Raises:
            ApiError: With status 409 or 422, if another object has the name. Nothing is changed then.
        """
        meta = wanted["metadata"]
        if uid is None and wanted["kind"] not in APPLIED:
            return await self._kube.create(dict(wanted), manager=names.HUB_MANAGER)
        if uid is None:
            return await self._kube.apply(dict(wanted), manager=names.HUB_MANAGER, force=False)
        # Among the created kinds, only a Service can lose fields: the job may drop its annotations.
        if wanted["kind"] == SERVICE.kind:
            await count_as_applied(self._kube, SERVICE, meta["name"], meta["namespace"], names.HUB_MANAGER)
        if wanted["kind"] != PVC.kind:
            return await self._kube.apply({**wanted, "metadata": {**meta, "uid": uid}}, manager=names.HUB_MANAGER)
        # The spec of a volume claim is not written again: somebody may have enlarged the volume, and it cannot shrink.
        notes = {"uid": uid, "labels": meta["labels"], "annotations": meta["annotations"]}
        live = await self._kube.patch(PVC, meta["name"], meta["namespace"], {"metadata": notes})
        if live is None:
            raise ApiError(404, "NotFound", f"{PVC.kind} {meta['name']} no longer exists")
        return live

    async def _free_name(self, wanted: Object, job: Object) -> str | None:
        """Frees the name of a FederatedClient that could not be written. If the name belongs to a client of this very
        job, returns that client's uid. If an earlier job has left the client behind, deletes it."""
        meta = wanted["metadata"]
        existing = await self._kube.get(FEDERATED_CLIENT, meta["name"], meta["namespace"])
        if existing is None:
            return None
        uid = str(existing["metadata"]["uid"])
        if existing["spec"]["job"]["uid"] == names.job_uid(job):
            return uid
        if occupant({**existing, "kind": FEDERATED_CLIENT.kind}, job).owner != "Foreign":
            await self._kube.delete(FEDERATED_CLIENT, meta["name"], meta["namespace"], uid=uid)
        return None

    async def set_status(self, obj: Object, status: dict[str, Any]) -> Object:
        """Writes the whole status and returns the job."""
        meta = obj["metadata"]
        body = {
            "apiVersion": obj["apiVersion"],
            "kind": obj["kind"],
            # The uid makes an apply to a new job of the same name a conflict.
            "metadata": {"name": meta["name"], "namespace": meta["namespace"], "uid": meta["uid"]},
            "status": status,
        }
        return await self._kube.apply_status(body, manager=names.HUB_MANAGER)

    async def _record_event(self, obj: Object, event: RecordEvent) -> None:
        """Creates a Kubernetes Event for the job.

        The Event's name is a hash of its content and of the job's version, so a retry creates no second Event.
        """
        meta = obj["metadata"]
        now = timestamp(time.time())
        version = (obj.get("metadata") or {}).get("resourceVersion", "")
        body = {
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {
                "name": f"{meta['name']}.{digest([meta['uid'], event.reason, event.message, version])}",
                "namespace": meta["namespace"],
                "labels": self._settings.labels_for(obj),
            },
            "involvedObject": {
                "apiVersion": obj["apiVersion"],
                "kind": obj["kind"],
                "name": meta["name"],
                "namespace": meta["namespace"],
                "uid": meta["uid"],
            },
            "type": event.type,
            "reason": event.reason,
            "message": shortened(event.message),
            "source": {"component": names.HUB_MANAGER},
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        }
        try:
            await self._kube.create(body)
        except ApiError as error:
            # The Event exists or is refused, or its namespace is being deleted. A lost Event must not hold up a job.
            if error.status not in (*REFUSALS, 404, 409):
                raise

    async def remove(self, obj: Object, clients: Iterable[Object]) -> None:
        """Deletes what the API server's garbage collector leaves of a deleted job: the FederatedClients, which are in
        other namespaces, and the model volume, if it is not retained. Raises ApiError, but not for a single
        FederatedClient: `orphans` tries those again."""
        for client in clients:
            inner = client["metadata"]
            try:
                await self._kube.delete(FEDERATED_CLIENT, inner["name"], inner["namespace"], uid=inner["uid"])
            except ApiError as error:
                if error.status in NOT_ABOUT_THE_OBJECT:
                    raise
                logs.warning("a FederatedClient was not deleted", client=inner["name"], error=str(error))
        await self._release_volume(obj)

    async def _release_volume(self, job: Object) -> None:
        """Deletes the model volume of a deleted job, or annotates it if it is retained."""
        namespace = job["metadata"]["namespace"]
        name = names.model_volume(job["metadata"]["name"], names.job_uid(job))
        volume = await self._kube.get(PVC, name, namespace)
        if volume is None or not belongs(volume, names.job_uid(job)):
            return
        uid = volume["metadata"]["uid"]
        if not keeps_volume(job):
            await self._kube.delete(PVC, name, namespace, uid=uid)
            return
        annotations = volume_annotations(job, time.time())
        changes = {"uid": uid, "annotations": annotations, "labels": self._settings.labels_for(job)}
        try:
            await self._kube.patch(PVC, name, namespace, {"metadata": changes})
        except ApiError as error:
            if error.status not in (400, 403, 422):
                raise
            # An admission policy must not block the job's deletion. `umbel model prune` keeps such a volume.
            logs.warning("the volume of a deleted job was not annotated", name=name, error=str(error))
