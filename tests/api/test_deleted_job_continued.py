"""A job is replaced by one that continues it, in the order of a GitOps tool: apply the new job, then prune the old."""

import json

import pytest
from umbel_cluster.api import Api

from .operator_process import Operator, clients, condition, install, manifest, status, until

pytestmark = pytest.mark.api
SILOS = ["renamed-1", "renamed-2", "renamed-3"]
DEFAULT = "/api/v1/namespaces/default"
SETS = "/apis/apps/v1/namespaces/default/statefulsets"


def test_a_job_continues_from_the_volume_of_a_pruned_job_once_its_server_is_gone(api: Api, operator: Operator) -> None:
    def waits_because(text: str) -> None:
        until(lambda: text in condition(api, "second", "Progressing").get("message", ""), text, told=operator.log)
        assert not api.client.find(f"{SETS}/second-server")

    install(api, SILOS)
    operator.start()
    api.kubectl("apply", "-f", "-", input=json.dumps(manifest("first", SILOS)))
    until(lambda: api.client.find(f"{DEFAULT}/pods/first-server-0"), "its pod", told=operator.log)
    # No server runs here, so the test writes the round into the status.
    operator.kill()
    trained = {"status": {"round": {"number": 2}}}
    api.kubectl("patch", "fj", "first", "--subresource=status", "--type=merge", "-p", json.dumps(trained))
    operator.start()
    uid = api.kubectl("get", "fj", "first", "-o", "jsonpath={.metadata.uid}")
    api.kubectl("apply", "-f", "-", input=json.dumps(manifest("second", SILOS, continueFrom="first")))
    waits_because("job first has not ended")

    api.kubectl("delete", "fj", "first", "--cascade=orphan", "--timeout=60s")  # which leaves its server running
    waits_because("is still in use; if this persists, delete StatefulSet first-server")
    volume = f"first-model-{uid[:8]}"
    before = api.client.find(f"{DEFAULT}/persistentvolumeclaims/{volume}")

    api.kubectl("delete", "statefulset,pod", "-l", "umbel.dev/job=first")
    server = until(lambda: api.client.find(f"{SETS}/second-server"), "the new server", told=operator.log)
    pod = server["spec"]["template"]["spec"]
    assert {"name": "earlier", "persistentVolumeClaim": {"claimName": volume}} in pod["volumes"]
    assert {"name": "earlier", "mountPath": "/earlier", "readOnly": True} in pod["containers"][0]["volumeMounts"]
    assert status(api, "second")["continues"] == {"name": "first", "uid": uid}
    until(lambda: len(clients(api, "second")) == len(SILOS), "its clients", told=operator.log)
    assert {client["spec"]["continues"]["uid"] for client in clients(api, "second")} == {uid}
    assert api.client.find(f"{DEFAULT}/persistentvolumeclaims/{volume}") == before
    api.kubectl("delete", "fj", "second", "--timeout=60s")
    api.kubectl("delete", "svc,cm,sa,secret,netpol,pvc", "-l", "umbel.dev/job=first")
