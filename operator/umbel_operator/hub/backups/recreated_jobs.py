"""Jobs that were applied again, usually from Git, before the hub was restored.

Such a job has a new uid, and the operator may have given it a server and an empty volume. A restore removes those, and
gives the job the backup's status. The FederatedJob itself stays, because Argo CD or Flux would only create it again.
"""

from umbel.job import FederatedJob, JobError, parse
from umbel.manifest.changes import mutable_while_running
from umbel.manifest.migration import migrate
from umbel.status import job_reasons as reasons
from umbel_operator.api import names
from umbel_operator.api.stored_status import read_summary
from umbel_operator.hub.planning.job_stage import defaults_of
from umbel_operator.kube import (
    CONFIG_MAP,
    FEDERATED_CLIENT,
    FEDERATED_JOB,
    NETWORK_POLICY,
    PVC,
    SECRET,
    SERVICE,
    SERVICE_ACCOUNT,
    STATEFUL_SET,
    Kube,
    Object,
)

SERVER_KINDS = (STATEFUL_SET, SERVICE, NETWORK_POLICY, SERVICE_ACCOUNT, CONFIG_MAP, SECRET)


def is_recreated(live: Object, saved: Object) -> bool:
    """Whether the hub's job has only the name of the backup's job, and not its uid."""
    return names.job_uid(live) != names.job_uid(saved)


def find_conflict(live: Object, saved: Object, *, hub_has_members: bool) -> str:
    """Returns why the hub's job cannot become the backup's job, or "" if it can."""
    meta = live["metadata"]
    if "deletionTimestamp" in meta and set(meta.get("finalizers") or ()) - {names.FINALIZER}:
        return "the hub's job with this name is still being deleted; wait until it is gone"
    remedy = "delete that job while the operator runs"
    if "status" in live and (hub_has_members or _may_have_trained(live)):
        return f"the hub already has a job with this name, which may have trained; {remedy}"
    changed = [] if "deletionTimestamp" in meta else _changed_fields(live, saved)
    if changed:
        return f"the hub already has a job with this name, but with a different {', '.join(changed)}; {remedy}"
    return ""


def _may_have_trained(live: Object) -> bool:
    """A job that continues another one has that job's rounds before it trains."""
    was_restored = names.job_uid(live) != live["metadata"]["uid"]
    has_own_rounds = _has_rounds(live) and not read_summary(live).continues
    return was_restored or has_own_rounds or read_summary(live).condition(reasons.COMPLETE).is_true


def _has_rounds(job: Object) -> bool:
    return bool(read_summary(job).round.number)


def _changed_fields(live: Object, saved: Object) -> list[str]:
    """Returns the immutable fields that differ. Other differences are edits that were made after the backup."""

    def parse_job(job: Object) -> FederatedJob:
        head = {"apiVersion": job["apiVersion"], "kind": job["kind"], "metadata": {"name": job["metadata"]["name"]}}
        return migrate(parse({**head, "spec": job["spec"]}), defaults_of(saved))

    try:
        return mutable_while_running(parse_job(saved), parse_job(live))
    except JobError:
        return [] if live["spec"] == saved["spec"] else ["spec"]


async def reset(kube: Kube, live: Object) -> None:
    """Deletes what the operator has made for a recreated job, and completes the job's deletion if one has begun.

    Call it only if `find_conflict` has found none. Raises ApiError.
    """
    meta = live["metadata"]
    namespace = meta["namespace"]
    selector = f"{names.MANAGED_BY}=umbel,{names.JOB_UID}={meta['uid']}"
    for kind in (*SERVER_KINDS, FEDERATED_CLIENT):
        where = None if kind == FEDERATED_CLIENT else namespace
        for obj in await kube.list(kind, where, selector=selector, metadata_only=True):
            found = obj["metadata"]
            await kube.delete(kind, found["name"], found["namespace"], uid=found["uid"])
    if not _has_rounds(live):
        await kube.delete(PVC, names.model_volume(meta["name"], meta["uid"]), namespace)
    if "deletionTimestamp" in meta:
        await kube.patch(FEDERATED_JOB, meta["name"], namespace, {"metadata": {"uid": meta["uid"], "finalizers": None}})
