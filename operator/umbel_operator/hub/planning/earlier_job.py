"""Finds the job that ``spec.continueFrom`` names, and checks that it can be continued. Pure.

The result is recorded in the status before anything else is made. From then on, that job may be deleted.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from umbel.job import Fault, FederatedJob, JobError, parse
from umbel.manifest.changes import changed_since, state_settings
from umbel_operator import names
from umbel_operator.hub.observed import Object, Observed
from umbel_operator.hub.planning.job_stage import recorded_outcome

RECORD = "continues"  # field of the status
FIELD = "spec.continueFrom"


def recorded(obj: Object) -> Mapping[str, str] | None:
    """Returns the name and the uid of the earlier job, once they are known."""
    return (obj.get("status") or {}).get(RECORD)


def is_mounted(obj: Object, observed: Observed) -> bool:
    """Whether the server's pod mounts the earlier job's volume. It needs the volume only until it has a checkpoint of
    its own. But it keeps the mount until the volume is deleted, because changing the pod would cost the open round."""
    return observed.earlier_volume or not ((obj.get("status") or {}).get("round") or {}).get("number")


def awaited(job: FederatedJob, observed: Observed) -> str:
    """Returns what the job waits for; "" if it can start. Raises JobError if it never can."""
    name = job.spec.continue_from
    earlier = observed.earlier_job
    if name == job.metadata.name:
        raise JobError([Fault(FIELD, "names this job itself", "give the new job another name")])
    if earlier is None:
        remedy = "apply that job, or start a new one without it"
        return f"{FIELD}: namespace {job.metadata.namespace} has no job {name}; {remedy}"
    if recorded_outcome(earlier.get("status") or {}) is None:
        return f"{FIELD}: job {name} has not ended; to end it now, lower its spec.activeDeadlineSeconds"
    if not observed.earlier_volume:
        raise JobError([Fault(FIELD, f"job {name} has no model volume", "start a new job without it")])
    fault = next(_differences(job, earlier), None)
    if fault:
        raise JobError([fault])
    return ""


def record(observed: Observed) -> dict[str, str]:
    assert observed.earlier_job is not None
    return {"name": observed.earlier_job["metadata"]["name"], "uid": names.job_uid(observed.earlier_job)}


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
    done = (earlier["status"].get("round") or {}).get("number", 0)
    if job.spec.rounds.total <= done:
        yield Fault("spec.rounds.total", f"job {name} is at round {done} already", f"give at least {done + 1}")
