"""The objects that the operator makes for a job's server."""

from typing import Any

from unit.operator.hub.world import SETTINGS, UID, federated_job

from umbel.job import FederatedJob, parse, resolve
from umbel_operator.hub.manifests import pod
from umbel_operator.hub.manifests.common import JobIdentity

JOB = JobIdentity("digits", "default", UID)


def job(**spec: Any) -> FederatedJob:
    obj = federated_job(**spec)
    obj["metadata"] = {"name": "digits", "namespace": "default"}
    return resolve(parse(obj))


def stateful_set(**spec: Any) -> dict[str, Any]:
    return pod.stateful_set(JOB, job(**spec), SETTINGS, 1)


def pod_spec(**spec: Any) -> dict[str, Any]:
    return dict(stateful_set(**spec)["spec"]["template"]["spec"])


def container(**spec: Any) -> dict[str, Any]:
    (found,) = pod_spec(**spec)["containers"]
    return dict(found)
