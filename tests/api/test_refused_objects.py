"""The API server answers 422 for an invalid object and for one that a cluster's policy refuses. Only the first answer
names a field, and only that one ends a job."""

import asyncio
import json
from typing import Any

import pytest
from umbel_cluster.api import Api

from umbel_operator.kube import ApiError, Kube

from .operator_process import until

pytestmark = pytest.mark.api
ADMISSION = "admissionregistration.k8s.io/v1"
POLICY: dict[str, Any] = {
    "apiVersion": ADMISSION,
    "kind": "ValidatingAdmissionPolicy",
    "metadata": {"name": "owner"},
    "spec": {
        "matchConstraints": {
            "objectSelector": {"matchLabels": {"example.org/policy": "owner"}},
            "resourceRules": [
                {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["services"]}
            ],
        },
        "validations": [{"expression": "has(object.metadata.annotations)", "message": "an owner is missing"}],
    },
}
BINDING: dict[str, Any] = {
    "apiVersion": ADMISSION,
    "kind": "ValidatingAdmissionPolicyBinding",
    "metadata": {"name": "owner"},
    "spec": {"policyName": "owner", "validationActions": ["Deny"]},
}


def service(port: int) -> dict[str, Any]:
    metadata = {"name": "refused", "namespace": "default", "labels": {"example.org/policy": "owner"}}
    return {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": port}]}}


def refused(api: Api, port: int) -> ApiError | None:
    """Tries to create the Service, and removes it again if it was created."""

    async def tried() -> ApiError | None:
        kube = Kube.from_kubeconfig(api.kubeconfig)
        try:
            await kube.create(service(port))
        except ApiError as error:
            return error
        finally:
            await kube.close()
        api.kubectl("delete", "svc", "refused")
        return None

    return asyncio.run(tried())


def test_only_an_invalid_object_names_a_field(api: Api) -> None:
    invalid = refused(api, port=0)
    assert invalid is not None
    assert invalid.status == 422
    assert "spec.ports[0].port" in invalid.fields
    api.kubectl("apply", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": [POLICY, BINDING]}))
    try:
        by_policy = until(lambda: refused(api, port=80), "the policy refuses it")
        assert "an owner is missing" in by_policy.message
        assert (by_policy.status, by_policy.fields) == (422, ())
    finally:
        api.kubectl(
            "delete", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": [BINDING, POLICY]})
        )
