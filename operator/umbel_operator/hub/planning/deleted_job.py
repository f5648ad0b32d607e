"""The annotations that a deleted job leaves on its model volume, for `umbel model prune`. Pure."""

from __future__ import annotations

from umbel_operator import names
from umbel_operator.conditions import find, is_true, timestamp
from umbel_operator.hub import reasons
from umbel_operator.hub.observed import Object


def volume_annotations(job: Object, now: float) -> dict[str, str]:
    """Returns who submitted the job, when it was deleted, and whether it leaves a model that nobody has fetched."""
    of_job = job["metadata"].get("annotations") or {}
    annotations = {name: of_job[name] for name in (names.SUBMITTER, names.FETCHED) if name in of_job}
    annotations[names.DELETED] = job["metadata"].get("deletionTimestamp") or timestamp(now)
    # Written in both cases, because a job may be restored from a backup, train, and be deleted again.
    annotations[names.UNTRAINED] = "true" if _is_untrained(job.get("status") or {}) else "false"
    return annotations


def _is_untrained(status: Object) -> bool:
    """Whether no round was committed. The server of a running job may be ahead of the status, so it does not count."""
    conditions = status.get("conditions")
    if (status.get("round") or {}).get("number") or is_true(conditions, reasons.COMPLETE):
        return False
    return is_true(conditions, reasons.FAILED) or find(conditions, reasons.ADMITTED).get("status") == "False"
