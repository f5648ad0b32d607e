"""Finds the job that ``spec.continueFrom`` names, and checks that it can be continued. Pure.

If that job has been deleted, its retained volume stands in for it. The result is recorded in the status before anything
else is created, and never changes.
"""

import json
from collections.abc import Iterable, Iterator

from umbel.job import Fault, FederatedJob, JobError, parse
from umbel.manifest.changes import changed_since, state_settings
from umbel.status import job_reasons as reasons
from umbel_operator.api import names
from umbel_operator.api.job_status import ContinuesStatus
from umbel_operator.api.stored_status import read_summary
from umbel_operator.hub.observed import Object, Observed, RetainedVolume
from umbel_operator.hub.planning.deleted_job import keeps_volume
from umbel_operator.hub.planning.job_stage import recorded_outcome
from umbel_operator.hub.planning.plan import RecordEvent

FIELD = "spec.continueFrom"


def volume_name(obj: Object, observed: Observed) -> str:
    """Returns the name of the earlier job's volume if it exists, also just before that job is recorded; or ""."""
    if not observed.earlier_volume:
        return ""
    if earlier := read_summary(obj).continues:
        return names.model_volume(earlier.name, earlier.uid)
    if observed.earlier_job is not None:
        return names.model_volume(observed.earlier_job["metadata"]["name"], names.job_uid(observed.earlier_job))
    return str((observed.retained.claim or {}).get("name", ""))


def is_mounted(obj: Object, observed: Observed) -> bool:
    """Whether the server's pod mounts the earlier job's volume. It needs the volume only until it has a checkpoint of
    its own. But it keeps the mount until the volume is deleted, because changing the pod would cost the open round."""
    return observed.earlier_volume or not read_summary(obj).round.number


def awaited(job: FederatedJob, observed: Observed, awaited_uid: str) -> str:
    """Returns what the job waits for; "" if it can start. Raises JobError if it never can.

    Args:
        awaited_uid: The uid of the job that it has waited for so far. No other job's volume stands in for that one.
    """
    name = job.spec.continue_from
    earlier = observed.earlier_job
    if name == job.metadata.name:
        raise JobError([Fault(FIELD, "names this job itself", "give the new job another name")])
    if earlier is None:
        return _await_volume(job, observed.retained, awaited_uid)
    if recorded_outcome(read_summary(earlier)) is None:
        if "deletionTimestamp" in earlier["metadata"]:
            return f"{FIELD}: job {name} is being deleted; this job starts once that job's server has stopped"
        return f"{FIELD}: job {name} has not ended; to end it now, {_advise_on_ending(earlier)}"
    if not observed.earlier_volume:
        raise JobError([Fault(FIELD, f"job {name} has no model volume", "start a new job without it")])
    fault = next(_differences(job, earlier), None)
    if fault:
        raise JobError([fault])
    return ""


def _advise_on_ending(earlier: Object) -> str:
    """The deadline of a job does not run while it is suspended, waits for its turn, or has a refused server."""
    if read_summary(earlier).start_time:
        return "lower its spec.activeDeadlineSeconds"
    if keeps_volume(earlier):
        return "delete it, which keeps its volume"
    return "set its spec.model.retain to true, and then delete it"


def _await_volume(job: FederatedJob, retained: RetainedVolume, awaited_uid: str) -> str:
    """Like `awaited`, for a job that does not exist. Its spec is gone, so only the server can compare the settings."""
    name = job.spec.continue_from
    missing = f"{FIELD}: namespace {job.metadata.namespace} has no job {name}"
    no_model = f"job {name} was deleted without leaving a volume with a model"
    if retained.claim is None and awaited_uid:
        raise JobError([Fault(FIELD, no_model, "start a new job without it")])
    if retained.claim is None:
        remedy = (
            "check the name with `umbel model list`, and if it is wrong, apply this job again under a new name with "
            "the right continueFrom"
        )
        return f"{missing} and no volume with its model; {remedy}"
    if awaited_uid and uid_of(retained.claim) != awaited_uid:
        problem = f"{no_model}, and volume {retained.claim['name']} belongs to another job of that name"
        remedy = "start a new job without it, or delete this job and apply it again to use that volume"
        raise JobError([Fault(FIELD, problem, remedy)])
    volume = f"volume {retained.claim['name']} of the deleted job {name}"
    if "deletionTimestamp" in retained.claim:
        raise JobError([Fault(FIELD, f"{volume} is being deleted", "start a new job without it")])
    if retained.used_by:
        return f"{FIELD}: {volume} is still in use; if this persists, delete {retained.used_by}"
    if faults := list(_check_total(job, done=_read_last_round(retained.claim))):
        raise JobError(faults)
    return ""


def _read_last_round(claim: Object) -> int:
    """Returns the round that an ended job has noted on its volume, or 0."""
    notes = claim.get("annotations") or {}
    try:
        return int(json.loads(notes.get(names.MODEL) or notes[names.FAILURE])["round"])
    except KeyError, TypeError, ValueError:
        return 0


def newest_volume(name: str, claims: Iterable[Object]) -> Object | None:
    """Returns the newest volume of the jobs named ``name`` that is not marked as untrained.

    A volume that turns out to be unusable is returned too: an older one would silently continue a different training.

    Args:
        claims: The metadata of the model volumes' claims.
    """

    def annotation(claim: Object, key: str) -> str:
        return str((claim.get("annotations") or {}).get(key, ""))

    def age(claim: Object) -> tuple[str, str]:
        # Jobs of one name never overlap, and the time of the deletion survives a restore of the claim from a backup.
        return annotation(claim, names.DELETED) or claim["creationTimestamp"], claim["creationTimestamp"]

    own = [claim for claim in claims if claim["name"] == names.model_volume(name, uid_of(claim))]
    return max((claim for claim in own if annotation(claim, names.UNTRAINED) != "true"), key=age, default=None)


def uid_of(claim: Object) -> str:
    """Returns the uid of the job that a claim belongs to, given the claim's metadata."""
    return str(claim["labels"].get(names.JOB_UID, ""))


def record(job: FederatedJob, observed: Observed) -> ContinuesStatus:
    """Builds status.continues, once `awaited` has returned ""."""
    assert job.spec.continue_from is not None
    if observed.earlier_job is not None:
        return ContinuesStatus(job.spec.continue_from, names.job_uid(observed.earlier_job))
    assert observed.retained.claim is not None
    return ContinuesStatus(job.spec.continue_from, uid_of(observed.retained.claim))


def announce(record: ContinuesStatus, observed: Observed) -> RecordEvent:
    """Builds the Event that says whose volume the job continues from, given the result of `record`."""
    name, uid = record.name, record.uid
    message = f"continues from volume {names.model_volume(name, uid)} of job {name} with uid {uid}"
    if observed.earlier_job is None:
        deleted = ((observed.retained.claim or {}).get("annotations") or {}).get(names.DELETED)
        message += f", which was deleted at {deleted}" if deleted else ", which was deleted"
    return RecordEvent("Normal", reasons.CONTINUING, message)


def _differences(job: FederatedJob, earlier: Object) -> Iterator[Fault]:
    """Yields the settings that the earlier state depends on. The server compares the models."""
    name = job.spec.continue_from
    head = {"apiVersion": job.api_version, "kind": job.kind, "metadata": {"name": name}}
    try:
        old = parse({**head, "spec": earlier["spec"]})
    except JobError:
        yield Fault(FIELD, f"job {name} has an invalid spec", "start a new job without it")
        return
    for path in changed_since(state_settings(old), job, continued=True):
        remedy = "keep it, or start a new job from that job's model with spec.model.initial"
        yield Fault(path, f"differs from that of job {name}, which this one continues", remedy)
    yield from _check_total(job, done=read_summary(earlier).round.number)


def _check_total(job: FederatedJob, done: int) -> Iterator[Fault]:
    if job.spec.rounds.total <= done:
        problem = f"job {job.spec.continue_from} is already at round {done}"
        yield Fault("spec.rounds.total", problem, f"set it to {done + 1} or more")
