"""Finds the user name that marks a job's submitter, and marks jobs and volumes as fetched."""

from collections.abc import Callable

from umbel_operator.api import names
from umbel_operator.kube import FEDERATED_JOB, PVC, ApiError, Kind, Kube, Object

SERVICE_ACCOUNT = "system:serviceaccount:"  # how the API server begins such a user's name


async def find_caller(kube: Kube) -> str:
    """Returns the caller's user name, or "" if the API server does not tell it."""
    review = {"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}
    try:
        answer = await kube.request("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", body=review)
    except ApiError as error:
        if error.status not in (403, 404):
            raise
        return ""
    return str(answer["status"]["userInfo"]["username"])


def submitter_of(job: Object) -> str:
    """Returns the user name of the job's submitter, or "" if the job names none."""
    return str((job["metadata"].get("annotations") or {}).get(names.SUBMITTER, ""))


async def mark_as_fetched(kube: Kube, job: Object) -> None:
    """Lets `umbel submit` replace this job, and `umbel model prune` remove its volume, if the download counts."""
    if await _download_counts(kube, submitter_of(job)):
        meta = job["metadata"]
        changes = {"uid": meta["uid"], "annotations": {names.FETCHED: names.job_uid(job)}}
        await _patch_if_allowed(kube, FEDERATED_JOB, meta["name"], meta["namespace"], changes)


async def record_fetch(kube: Kube, job: Object, warn: Callable[[str], None]) -> None:
    """Like `mark_as_fetched`, but an error is only a warning, because the caller has the results."""
    try:
        await mark_as_fetched(kube, job)
    except ApiError as error:
        warn(f"warning: {job['metadata']['name']} was not marked as fetched: {error}")


async def mark_volume_as_fetched(kube: Kube, name: str, namespace: str, job_uid: str, *, submitter: str) -> None:
    """Marks the volume of a deleted job, if the download counts. The author role does not allow this."""
    if await _download_counts(kube, submitter):
        labels = await kube.labels(PVC, name, namespace) or {}  # repeated, so that the common ones replace none
        await _patch_if_allowed(kube, PVC, name, namespace, {"annotations": {names.FETCHED: job_uid}, "labels": labels})


async def _download_counts(kube: Kube, submitter: str) -> bool:
    """Whether the caller's download makes the hub's copy dispensable. A colleague's leaves the submitter without one.

    A service account, such as that of a GitOps tool, may never download anything, so anybody's download counts.
    """
    return not submitter or submitter.startswith(SERVICE_ACCOUNT) or submitter == await find_caller(kube)


async def _patch_if_allowed(kube: Kube, kind: Kind, name: str, namespace: str, metadata: Object) -> None:
    try:
        await kube.patch(kind, name, namespace, {"metadata": metadata})
    except ApiError as error:
        # The object was replaced meanwhile, or may not be changed. Without the mark, deleting it needs a flag.
        if error.status not in (403, 409, 422):
            raise
