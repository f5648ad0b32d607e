"""Creates and deletes FederatedJobs for their authors."""

import asyncio
import re

from umbel.errors import CliError
from umbel.manifest.fields.scalars import LABEL
from umbel_operator.api import names
from umbel_operator.cli.job_marks import find_caller
from umbel_operator.kube import FEDERATED_JOB, ApiError, Kube, Object

# A manifest that was read from a cluster has these fields. The API server sets them anew.
SET_BY_API_SERVER = ("uid", "resourceVersion", "generation", "creationTimestamp", "deletionTimestamp", "managedFields")
POLL_SECONDS = 0.1


async def complete_manifest(kube: Kube, manifest: Object, namespace: str | None) -> Object:
    """Returns the manifest as it is sent, with its namespace and its submitter."""
    meta = {field: value for field, value in manifest["metadata"].items() if field not in SET_BY_API_SERVER}
    caller = await find_caller(kube)
    annotations = ({names.SUBMITTER: caller} if caller else {}) | (meta.get("annotations") or {})
    return {
        **manifest,
        "metadata": {**meta, "namespace": choose_namespace(kube, namespace), "annotations": annotations},
    }


async def delete_job(kube: Kube, name: str, namespace: str, uid: str) -> None:
    """Deletes the job with this uid, and waits until the operator has removed its clients and let it go."""
    await kube.delete(FEDERATED_JOB, name, namespace, uid=uid)
    while (job := await kube.get(FEDERATED_JOB, name, namespace)) and job["metadata"]["uid"] == uid:  # noqa: ASYNC110
        await asyncio.sleep(POLL_SECONDS)


async def create_as_dry_run(kube: Kube, job: Object) -> None:
    """Checks that the hub would accept the job, without creating it.

    Raises:
        ApiError: If the hub would refuse the job for any reason but its name, which the API server checks last. As with
            kubectl, a field that an older hub does not know is such a reason.
    """
    path = FEDERATED_JOB.path(job["metadata"]["namespace"])
    try:
        await kube.request("POST", path, body=job, params={"dryRun": "All", "fieldValidation": "Strict"})
    except ApiError as error:
        if error.status != 409:
            raise


def choose_namespace(kube: Kube, namespace: str | None) -> str:
    """Returns the given namespace, or else that of the kubeconfig's context."""
    return checked_name("namespace", namespace or kube.access.namespace)


def checked_name(argument: str, name: object) -> str:
    """Returns a name that is safe as a part of a request's path. Raises CliError for any other."""
    if not isinstance(name, str) or not re.fullmatch(LABEL, name):
        raise CliError(f"{argument}: {name!r} is not a valid Kubernetes name; use lowercase letters, digits and '-'")
    return name
