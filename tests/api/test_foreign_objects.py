"""In a shared cluster, a job leaves objects of others alone, and keeps intended changes."""

import json
from typing import Any

import pytest
from umbel_cluster.api import Api

from .operator_process import Operator, clients, condition, install, made, manifest, until
from .played import playing

pytestmark = pytest.mark.api
SILOS = ["foreign-1", "foreign-2", "foreign-3"]
DEFAULT = "/api/v1/namespaces/default"
OTHERS: list[dict[str, Any]] = [
    {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "triton-server", "labels": {"app.kubernetes.io/managed-by": "Helm"}},
        "spec": {"selector": {"app": "triton"}, "ports": [{"name": "http", "port": 8000}]},
    },
    {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": "triton-server-tls"},
        "stringData": {"tls.key": "a key", "tls.crt": "a certificate"},
    },
]
GROWS: dict[str, Any] = {
    "apiVersion": "storage.k8s.io/v1",
    "kind": "StorageClass",
    "metadata": {"name": "grows"},
    "provisioner": "example.org/none",
    "allowVolumeExpansion": True,
}
DISK: dict[str, Any] = {
    "apiVersion": "v1",
    "kind": "PersistentVolume",
    "metadata": {"name": "disk-of-enlarged"},
    "spec": {
        "storageClassName": "grows",
        "capacity": {"storage": "10Gi"},
        "accessModes": ["ReadWriteOnce"],
        "hostPath": {"path": "/nowhere"},
    },
}


def test_a_job_whose_names_are_taken_fails_and_writes_nothing(api: Api, operator: Operator) -> None:
    install(api, SILOS)
    api.kubectl("apply", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": OTHERS}))
    paths = (f"{DEFAULT}/services/triton-server", f"{DEFAULT}/secrets/triton-server-tls")
    before = [api.client.find(path) for path in paths]
    operator.start()
    api.kubectl("apply", "-f", "-", input=json.dumps(manifest("triton", SILOS)))
    failed = until(lambda: condition(api, "triton", "Failed"), "failed", told=operator.log)
    assert failed["reason"] == "NameTaken"
    assert "Secret triton-server-tls, Service triton-server" in failed["message"]
    assert failed["message"].endswith("delete it and apply it again")
    api.kubectl("delete", "fj", "triton", "--timeout=60s")
    assert [api.client.find(path) for path in paths] == before
    api.kubectl("delete", "svc/triton-server", "secret/triton-server-tls")


def test_a_silo_without_its_namespace_and_a_volume_that_was_enlarged(
    api: Api, operator: Operator, request: pytest.FixtureRequest
) -> None:
    """The other silos train, the job ends, and its model is recorded. The volume keeps its new size."""
    install(api, SILOS)
    api.kubectl("delete", "ns", "umbel-silo-foreign-1", "--timeout=60s")
    api.kubectl("apply", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": [GROWS, DISK]}))
    request.addfinalizer(lambda: api.kubectl("delete", "storageclass", "grows"))  # other tests share the API server
    operator.start()
    checkpoint = {"checkpoint": {"storageClassName": "grows"}}
    api.kubectl("apply", "-f", "-", input=json.dumps(manifest("enlarged", SILOS, server=checkpoint)))
    until(lambda: len(clients(api, "enlarged")) == 2, "made", told=operator.log)
    missing = lambda: "foreign-1: NotCreated" in condition(api, "enlarged", "SilosReady").get("message", "")  # noqa: E731
    until(missing, "the silo named", told=operator.log)
    (volume,) = api.client.listed("/api/v1/persistentvolumeclaims", "umbel.dev/job=enlarged")
    path = f"{DEFAULT}/persistentvolumeclaims/{volume['metadata']['name']}"
    until(lambda: _found(api, path)["status"].get("phase") == "Bound", "its volume bound")
    assert api.client.status("PATCH", path, {"spec": {"resources": {"requests": {"storage": "20Gi"}}}}) == 200
    with playing(api, "enlarged", epoch=1, rounds=1, silos=2) as server:
        until(lambda: server.members, "its members told", told=operator.log)
        server.completes()
        until(lambda: condition(api, "enlarged", "Complete"), "complete", told=operator.log)
        found = _found(api, path)
        assert json.loads(found["metadata"]["annotations"]["umbel.dev/model"])["round"] == 1
        assert found["spec"]["resources"]["requests"]["storage"] == "20Gi"
        server.ends()
    api.kubectl("delete", "fj", "enlarged", "--timeout=60s")
    api.client.status("DELETE", path)


def test_a_job_takes_over_what_the_garbage_collector_left_of_its_namesake(api: Api, operator: Operator) -> None:
    """A collector that does not run stands in for one that has missed the deletion of the first job."""
    silos = ["again-1", "again-2", "again-3"]
    install(api, silos)
    operator.start()

    def applied() -> str:
        job = api.kubectl("apply", "-o", "json", "-f", "-", input=json.dumps(manifest("again", silos)))
        uid = str(json.loads(job)["metadata"]["uid"])
        server = "/apis/apps/v1/namespaces/default/statefulsets/again-server"
        until(lambda: _owners(_found(api, server)) == [uid], "the job's own server", told=operator.log)
        return uid

    applied()
    api.kill("controller-manager")
    try:
        api.kubectl("delete", "fj", "again", "--timeout=60s")
        second = applied()
    finally:
        api.start("controller-manager")
    owners = [_owners(item) for item in made(api, "again").values() if _owners(item)]
    assert len(owners) >= 6
    assert all(owner == [second] for owner in owners)
    api.kubectl("delete", "fj", "again", "--timeout=60s")


def _owners(item: dict[str, Any]) -> list[str]:
    return [owner["uid"] for owner in item.get("metadata", {}).get("ownerReferences", ())]


def _found(api: Api, path: str) -> dict[str, Any]:
    return api.client.find(path) or {}
