"""Decides whether a deleted job keeps its model volume, and which annotations it leaves there. Pure."""

from umbel.common.contracts.releases import is_newer
from umbel.status import job_reasons as reasons
from umbel_operator.api import names
from umbel_operator.api.conditions import timestamp
from umbel_operator.api.stored_status import read_status, read_summary
from umbel_operator.hub.observed import Object
from umbel_operator.hub.planning.job_stage import defaults_of

# The operator may fail a job for these reasons without hearing from its server, which may have trained meanwhile.
UNCONFIRMED_FAILURES = (reasons.DEADLINE_EXCEEDED, reasons.SERVER_MISCONFIGURED)
UNCONFIRMED_OUTPUT = "spec.model.output.uri: the server has not confirmed the upload"


def keeps_volume(job: Object) -> bool:
    """Whether the volume outlives the job. ``retain`` does not count if the volume has the only copy."""
    model = job["spec"].get("model") or {}
    only_evaluates = {silo.get("role") for silo in job["spec"].get("silos") or ()} == {"Evaluate"}
    needs_volume = not ((model.get("output") or {}).get("uri") or only_evaluates)
    # The operator refuses such an edit if the job began under 0.11 or later, but the API server has stored it anyway.
    is_refused = needs_volume and not is_newer("0.11", than=defaults_of(job))
    return bool(model.get("retain", True) or is_refused or find_output_error(job) or read_status(job).is_unreliable)


def find_output_error(job: Object) -> str:
    """Returns why a Complete job's model is not known to be at its ``spec.model.output.uri``, or ""."""
    status = read_summary(job)
    if written := status.condition(reasons.OUTPUT_WRITTEN):
        return "" if written.is_true else written.message or UNCONFIRMED_OUTPUT
    uri = ((job["spec"].get("model") or {}).get("output") or {}).get("uri")
    return UNCONFIRMED_OUTPUT if uri and status.condition(reasons.COMPLETE).is_true else ""


def volume_annotations(job: Object, now: float) -> dict[str, str]:
    """Returns who submitted the job, when it was deleted, and whether it leaves a model that nobody has fetched."""
    of_job = job["metadata"].get("annotations") or {}
    annotations = {name: of_job[name] for name in (names.SUBMITTER, names.FETCHED) if name in of_job}
    annotations[names.DELETED] = job["metadata"].get("deletionTimestamp") or timestamp(now)
    # Written in both cases, because a job may be restored from a backup, train, and be deleted again.
    annotations[names.UNTRAINED] = "true" if is_untrained(job) else "false"
    if output_error := find_output_error(job):
        annotations[names.OUTPUT_ERROR] = output_error
    return annotations


def is_untrained(job: Object) -> bool:
    """Whether it is certain that no round was committed. A server may be ahead of the status."""
    if names.job_uid(job) != job["metadata"]["uid"]:
        return False  # the job was restored, and its volume may be newer than the backup
    status = read_status(job)
    if status.is_unreliable or status.round.number or status.condition(reasons.COMPLETE).is_true:
        return False
    failed = status.condition(reasons.FAILED)
    return status.condition(reasons.ADMITTED).is_false or (failed.is_true and failed.reason not in UNCONFIRMED_FAILURES)
