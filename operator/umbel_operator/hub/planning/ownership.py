"""Finds out to whom an object belongs that already has a name which a job needs. Pure.

The names of a job's objects are made from the job's own name, so another object may have had such a name before.
"""

from collections.abc import Mapping
from typing import Any

from umbel_operator.api import names
from umbel_operator.hub.observed import Occupant


def belongs(live: Mapping[str, Any], job_uid: str) -> bool:
    """Whether the object carries the label that all objects of the job have."""
    return (live["metadata"].get("labels") or {}).get(names.JOB_UID) == job_uid


def occupant(live: Mapping[str, Any], obj: Mapping[str, Any]) -> Occupant:
    """Determines who owns an object whose name the job needs.

    Args:
        live: An object that has one of the job's names, but lacks the job's label.
        obj: The FederatedJob.
    """
    meta = live["metadata"]
    job = obj["metadata"]
    uid = names.job_uid(obj)
    labels = meta.get("labels") or {}
    owners = {owner["uid"] for owner in meta.get("ownerReferences") or ()}
    owners |= {((live.get("spec") or {}).get("job") or {}).get("uid")} if live["kind"] == "FederatedClient" else set()
    labeled_uid = labels.get(names.JOB_UID, "")
    # The job's volume has no owner, so only its name is left if somebody has removed its label.
    is_own_volume = not labeled_uid and meta["name"] == names.model_volume(job["name"], uid)
    if {job["uid"], uid} & owners or is_own_volume:
        return Occupant("Job", meta["uid"])
    labels_of_namesake = {names.MANAGED_BY: "umbel", names.JOB: job["name"], names.JOB_NAMESPACE: job["namespace"]}
    is_of_earlier_job = labeled_uid and labels_of_namesake.items() <= labels.items()
    # A model volume has the uid of its job in its name, so another job's volume is never this job's to write to.
    if not is_of_earlier_job or live["kind"] == "PersistentVolumeClaim":
        return Occupant("Foreign", meta["uid"])
    if "deletionTimestamp" in meta:
        return Occupant("Terminating", meta["uid"])
    return Occupant("Garbage" if owners else "Job", meta["uid"])
