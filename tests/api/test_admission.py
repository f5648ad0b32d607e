"""What a cluster's own rules do to a job's server: a quota refuses its pod, a policy puts a sidecar into it, and an
older Kubernetes refuses the name of its Service."""

import json
from typing import Any

import pytest
from umbel_cluster import plane, tools
from umbel_cluster.api import Api
from umbel_cluster.tools import ClusterError

from .operator_process import Operator, condition, install, manifest, until

pytestmark = pytest.mark.api
SILOS = ["ruled-1", "ruled-2", "ruled-3"]
DEFAULT = "/api/v1/namespaces/default"
ADMISSION = "admissionregistration.k8s.io"


def test_a_job_reports_a_quota_that_refuses_the_servers_pod_and_waits(api: Api, operator: Operator) -> None:
    install(api, SILOS)
    api.kubectl("create", "quota", "small", "--hard=pods=0")
    until(lambda: "hard" in _found(api, f"{DEFAULT}/resourcequotas/small")["status"], "the quota counts")
    try:
        operator.start()
        _submit(api, "confined")
        refused = lambda: condition(api, "confined", "ServerReady").get("reason") == "PodRefused"  # noqa: E731
        until(refused, "the refusal told", told=operator.log)
        assert "exceeded quota: small" in condition(api, "confined", "Progressing")["message"]
    finally:
        api.kubectl("delete", "quota", "small")
    until(lambda: api.client.find(f"{DEFAULT}/pods/confined-server-0"), "its pod", told=operator.log)
    until(lambda: not refused(), "the refusal is over", told=operator.log)
    api.kubectl("delete", "fj", "confined", "--timeout=60s")


@pytest.mark.skipif(tools.oldest(), reason="MutatingAdmissionPolicy came with Kubernetes 1.34, as a beta")
def test_the_state_of_a_server_is_not_that_of_an_injected_sidecar(api: Api, operator: Operator) -> None:
    install(api, SILOS)
    sidecar = 'Object.spec.containers{name: "istio-proxy", image: "proxy"}'
    change = f'[JSONPatch{{op: "add", path: "/spec/containers/0", value: {sidecar}}}]'
    mutation = {"patchType": "JSONPatch", "jsonPatch": {"expression": change}}
    rule = {"mutations": [mutation], "failurePolicy": "Fail", "reinvocationPolicy": "Never"}
    probe = {"apiVersion": "v1", "kind": "Pod", "spec": {"containers": [{"name": "a", "image": "a"}]}}

    def injects() -> bool:
        return "istio-proxy" in _tried(api, probe, "meshed")

    _rule(api, "Mutating", "pods", "meshed", rule)
    until(injects, "sidecars are injected")
    operator.start()
    _submit(api, "meshed")
    path = f"{DEFAULT}/pods/meshed-server-0"
    until(lambda: api.client.find(path), "its pod", told=operator.log)
    assert [container["name"] for container in _found(api, path)["spec"]["containers"]] == ["istio-proxy", "server"]
    pulling = {"waiting": {"reason": "ImagePullBackOff", "message": "no such image"}}
    states = {"istio-proxy": {"running": {"startedAt": "2027-01-15T08:00:00Z"}}, "server": pulling}
    usual = {"image": "it", "imageID": "", "ready": False, "restartCount": 0}
    statuses = [{"name": name, "state": state, **usual} for name, state in states.items()]
    body = {"status": {"phase": "Pending", "containerStatuses": statuses}}
    assert api.client.status("PATCH", f"{path}/status", body) == 200
    told = lambda: condition(api, "meshed", "ServerReady").get("reason") == "ImagePullBackOff"  # noqa: E731
    until(told, "the server's own state", told=operator.log)
    api.kubectl("delete", "fj", "meshed", "--timeout=60s")
    _unrule(api, "Mutating", "meshed")


def test_a_policy_that_refuses_an_object_is_reported_and_ends_no_job(api: Api, operator: Operator) -> None:
    install(api, SILOS)
    words = "an owner is missing"
    probe = {"apiVersion": "v1", "kind": "Service", "spec": {"ports": [{"port": 1}]}}
    _rule(api, "Validating", "services", "owned", {"validations": [{"expression": "false", "message": words}]})
    until(lambda: words in _tried(api, probe, "owned"), "the policy is at work")
    operator.start()
    _submit(api, "owned")
    told = until(lambda: condition(api, "owned", "Reconciled"), "reported", told=operator.log)
    assert (told["status"], told["reason"]) == ("False", "ApplyFailed")
    assert words in told["message"]
    assert "WriteRefused" in api.kubectl("get", "fj", "owned")
    assert words in condition(api, "owned", "Stalled")["message"]
    until(lambda: words in api.kubectl("get", "events", "--field-selector=reason=WriteRefused"), "an Event")
    _unrule(api, "Validating", "owned")
    until(lambda: api.client.find("/apis/apps/v1/namespaces/default/statefulsets/owned-server"), "it goes on")
    until(lambda: not condition(api, "owned", "Stalled"), "the refusal is over", told=operator.log)
    assert not condition(api, "owned", "Failed")
    api.kubectl("delete", "fj", "owned", "--timeout=60s")


def _submit(api: Api, job: str) -> None:
    api.kubectl("apply", "-f", "-", input=json.dumps(manifest(job, SILOS)))


def _rule(api: Api, sort: str, resource: str, job: str, rule: dict[str, Any]) -> None:
    """Makes an admission policy of this sort for the objects of one job."""
    rules = [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": [resource]}]
    matched = {"resourceRules": rules, "objectSelector": {"matchLabels": {"umbel.dev/job": job}}}
    kind, name = f"{sort}AdmissionPolicy", f"rule-{job}"
    policy = {"kind": kind, "spec": {"matchConstraints": matched, **rule}}
    binding: dict[str, Any] = {"kind": f"{kind}Binding", "spec": {"policyName": name}}
    if sort == "Validating":
        binding["spec"]["validationActions"] = ["Deny"]
    version = f"{ADMISSION}/{'v1' if sort == 'Validating' else plane.mutating_policies()}"
    items = [{"apiVersion": version, "metadata": {"name": name}, **made} for made in (policy, binding)]
    api.kubectl("apply", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))


def _unrule(api: Api, sort: str, job: str) -> None:
    kind = f"{sort}admissionpolicy".lower()
    api.kubectl("delete", f"{kind},{kind}binding", f"rule-{job}")


def _tried(api: Api, probe: dict[str, Any], job: str) -> str:
    """Returns an object with the job's label as it would be admitted, or the reason why it is refused."""
    made = {**probe, "metadata": {"name": "probe", "labels": {"umbel.dev/job": job}}}
    try:
        return api.kubectl("create", "--dry-run=server", "-o", "json", "-f", "-", input=json.dumps(made))
    except ClusterError as error:
        return str(error)


def _found(api: Api, path: str) -> dict[str, Any]:
    return api.client.find(path) or {"status": {}}
