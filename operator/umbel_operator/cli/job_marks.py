"""Finds the user name that marks a job's submitter, and marks jobs and volumes as fetched."""

from __future__ import annotations

from umbel_operator import names
from umbel_operator.kube import FEDERATED_JOB, PVC, ApiError, Kind, Kube, Object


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


async def mark_as_fetched(kube: Kube, job: Object) -> None:
    """Lets `umbel submit` replace this job, and `umbel model prune` remove its volume afterwards."""
    meta = job["metadata"]
    changes = {"uid": meta["uid"], "annotations": {names.FETCHED: names.job_uid(job)}}
    await _patch_if_allowed(kube, FEDERATED_JOB, meta["name"], meta["namespace"], changes)


async def mark_volume_as_fetched(kube: Kube, name: str, namespace: str, job_uid: str) -> None:
    """Marks the volume of a deleted job. The author role does not allow this."""
    await _patch_if_allowed(kube, PVC, name, namespace, {"annotations": {names.FETCHED: job_uid}})


async def _patch_if_allowed(kube: Kube, kind: Kind, name: str, namespace: str, metadata: Object) -> None:
    try:
        await kube.patch(kind, name, namespace, {"metadata": metadata})
    except ApiError as error:
        # The object was replaced meanwhile, or may not be changed. Without the mark, deleting it needs a flag.
        if error.status not in (403, 409, 422):
            raise
