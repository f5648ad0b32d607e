"""Finds out whether a job's status is out of date because the operator has stopped.

The operator writes a status only when it changes, so an old one may well be true. The operator's Lease tells.
For a user who may not read the Lease, the only sign is a job that has no status at all.
"""

from collections.abc import Sequence

from umbel.common.contracts import job_states
from umbel.report.units import as_duration
from umbel_operator.api.conditions import seconds
from umbel_operator.api.stored_status import read_summary, state_of
from umbel_operator.hub.settings import HubSettings
from umbel_operator.kube import LEASE, ApiError, Kube, Object
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service.health import HEARTBEAT, IDLE_SINCE

STOPPED_SECONDS = 40.0  # a second operator has taken over by then
WITHOUT_OPERATOR = "ask the hub's administrator to run `umbel hub status`"


async def describe_status_age(kube: Kube, job: Object) -> str:
    """Returns a warning with the age of the status, or "" if there is no sign that the operator has stopped."""
    (warning,) = await describe_status_ages(kube, [job])
    return warning


async def describe_status_ages(kube: Kube, jobs: Sequence[Object]) -> list[str]:
    """Like `describe_status_age`, with one request for all jobs of a hub."""
    statuses = [read_summary(job) for job in jobs]
    has_ended = [state_of(status) in job_states.ENDED for status in statuses]
    namespace = next(filter(None, (status.hub_namespace for status in statuses)), HubSettings().namespace)
    idle_seconds = None if all(has_ended) else await _read_idle_seconds(kube, namespace)
    return ["" if ended else _describe(kube, job, idle_seconds) for job, ended in zip(jobs, has_ended, strict=True)]


async def _read_idle_seconds(kube: Kube, namespace: str) -> float | None:
    """Returns how long ago the operator last worked, or None if its Lease cannot be read."""
    try:
        lease = await kube.get(LEASE, HEARTBEAT, namespace)
    except ApiError, AccessError:
        return None
    if lease is None:
        return None
    worked_until = (lease["metadata"].get("annotations") or {}).get(IDLE_SINCE) or lease["spec"].get("renewTime")
    return kube.now() - seconds(worked_until) if worked_until else None


def _describe(kube: Kube, job: Object, idle_seconds: float | None) -> str:
    if idle_seconds is None:
        created = job["metadata"].get("creationTimestamp")
        unseen_seconds = kube.now() - seconds(created) if created and "status" not in job else 0.0
        if unseen_seconds < STOPPED_SECONDS:
            return ""
        return f"the hub's operator has not seen this job in {as_duration(unseen_seconds)}, and may have stopped"
    if idle_seconds < STOPPED_SECONDS:
        return ""
    if "status" not in job:
        return "the hub's operator has stopped, and has not seen this job"
    age = as_duration(idle_seconds)
    return (
        f"this status is at least {age} old, because the hub's operator has stopped; the job may have progressed since"
    )
