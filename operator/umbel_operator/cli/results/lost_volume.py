"""Finds out whether the volume of an ended job was removed, so that no command advises fetching its results."""

from umbel.status import job_reasons as reasons
from umbel_operator.api import names
from umbel_operator.api.stored_status import read_status, state_of
from umbel_operator.cli.results import volumes
from umbel_operator.kube import ApiError, Kube, Object

ADVICE = (
    "its volume was removed, so the hub no longer has its results; to run it again, its submitter can add --replace "
    "to `umbel submit`"
)


async def has_lost_volume(kube: Kube, job: Object) -> bool:
    """Whether the job has ended with results, and its volume is gone. False if the volumes cannot be listed."""
    status = read_status(job)
    state = state_of(status)
    has_rounds = status.history or status.round.number
    if not (state == reasons.COMPLETE or (state == reasons.FAILED and has_rounds)):
        return False
    try:
        found = await volumes.find(kube, job["metadata"]["namespace"], job["metadata"]["name"])
    except ApiError:
        return False
    return all(volume.uid != names.job_uid(job) for volume in found)
