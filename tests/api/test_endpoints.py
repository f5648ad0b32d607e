"""The address that silos dial if a load balancer or a Gateway provides it. Neither of them is installed: the tests
check the objects and write the status that a controller would write."""

import json
from base64 import b64decode
from typing import Any

import pytest
from cryptography import x509
from umbel_cluster.api import Api
from umbel_cluster.tools import ClusterError

from .operator_process import Operator, clients, condition, gateways, install, manifest, status, until

pytestmark = pytest.mark.api
ROUTES = "/apis/gateway.networking.k8s.io"
SILOS = ["dials-1", "dials-2", "dials-3"]
GATEWAY = {
    "apiVersion": "gateway.networking.k8s.io/v1",
    "kind": "Gateway",
    "metadata": {"name": "front"},
    "spec": {
        "gatewayClassName": "any",
        "listeners": [
            {"name": "web", "port": 80, "protocol": "HTTP"},
            {"name": "through", "port": 8843, "protocol": "TLS", "tls": {"mode": "Passthrough"}},
        ],
    },
}


SCHEME = {"service.beta.kubernetes.io/aws-load-balancer-scheme": "internet-facing"}
# Imitates OpenShift's `restricted-v2`, which refuses pods that name a user outside of their namespace's range.
PODS = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
SECURITY = "object.spec.securityContext"
OPENSHIFT = {
    "apiVersion": "admissionregistration.k8s.io/v1",
    "kind": "ValidatingAdmissionPolicy",
    "metadata": {"name": "user-range"},
    "spec": {
        "matchConstraints": {
            "objectSelector": {"matchLabels": {"umbel.dev/job": "balanced"}},
            "resourceRules": [PODS],
        },
        "validations": [
            {
                "expression": f"!has({SECURITY}.{field}) || {SECURITY}.{field} >= 1000000",
                "message": f"{field}: must be in the ranges: [1000000, 1009999]",
            }
            for field in ("runAsUser", "fsGroup")
        ],
    },
}
BINDING = {
    "apiVersion": "admissionregistration.k8s.io/v1",
    "kind": "ValidatingAdmissionPolicyBinding",
    "metadata": {"name": "user-range"},
    "spec": {"policyName": "user-range", "validationActions": ["Deny"]},
}


def test_silos_get_the_address_of_a_load_balancer_and_of_a_gateway(api: Api, operator: Operator) -> None:
    gateways(api)
    install(api, SILOS)
    _as_on_openshift(api)
    balancer = {"annotations": SCHEME, "class": "example.org/balancer", "externalTrafficPolicy": "Local"}
    operator.options += ["--servers", json.dumps({"fixedUser": False, "loadBalancer": balancer})]
    operator.start()
    front = {"type": "Gateway", "gatewayRef": {"name": "front"}}
    jobs = {
        "balanced": {"expose": {"type": "LoadBalancer"}},
        "fronted": {"expose": front, "transports": ["grpc", "http"]},
    }
    objects = [GATEWAY, *(manifest(job, SILOS, server=server) for job, server in jobs.items())]
    api.kubectl("apply", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
    waits = {"balanced": "the load balancer's address", "fronted": "an address of Gateway front"}
    for job, what in waits.items():
        until(lambda job=job: _waits(api, job), f"{job} waits", told=operator.log)
        said = condition(api, job, "Progressing")["message"]
        assert said == f"silos cannot reach the server: it waits for {what}"
        assert "endpoint" not in status(api, job)
    service = api.client.find("/api/v1/namespaces/default/services/balanced-server")
    assert service is not None
    assert service["spec"]["type"] == "LoadBalancer"
    assert service["spec"]["loadBalancerClass"] == "example.org/balancer"
    assert service["spec"]["externalTrafficPolicy"] == "Local"
    assert SCHEME.items() <= service["metadata"]["annotations"].items()
    pod = "/api/v1/namespaces/default/pods/balanced-server-0"
    until(lambda: api.client.find(pod), "a pod of a user that the cluster chooses", told=operator.log)
    told = {
        "fronted-server": ("fronted.default.umbel.internal", 8443),
        "fronted-server-http": ("http.fronted.default.umbel.internal", 8444),
    }
    for name, (host, port) in told.items():
        route = json.loads(api.kubectl("get", "tlsroute", name, "-o", "json"))["spec"]
        assert route["hostnames"] == [host]
        assert route["parentRefs"][0]["name"] == "front"
        assert {"name": "fronted-server", "port": port}.items() <= route["rules"][0]["backendRefs"][0].items()
    assert _names_in_certificate(api, "fronted") == {host for host, _ in told.values()}
    assert _names_in_certificate(api, "balanced") == {"balanced.default.umbel.internal"}

    _gives(api, "svc/balanced-server", {"loadBalancer": {"ingress": [{"ip": "203.0.113.7"}]}})
    _gives(api, "gateway/front", {"addresses": [{"type": "IPAddress", "value": "203.0.113.8"}]})
    for job, url in {"balanced": "grpcs://203.0.113.7:8443", "fronted": "grpcs://203.0.113.8:8843"}.items():
        until(lambda job=job, url=url: status(api, job).get("endpoint") == url, f"{job} at {url}", told=operator.log)
        dialled = lambda job=job: {c["spec"]["server"].get("url") for c in clients(api, job)}  # noqa: E731
        until(lambda dialled=dialled, url=url: dialled() == {url}, "told to every silo")
    api.kubectl("delete", "fj", *jobs, "--timeout=60s")
    api.kubectl("delete", "gateway", "front")
    api.kubectl("delete", "validatingadmissionpolicybinding,validatingadmissionpolicy", "user-range")


def test_a_job_has_annotations_and_a_class_of_its_own(api: Api, operator: Operator) -> None:
    """An edit changes only the job's own annotations. Those that the cloud's controller has written stay."""
    install(api, SILOS)
    operator.options += ["--servers", json.dumps({"loadBalancer": {"annotations": SCHEME, "class": "example.org/hub"}})]
    operator.start()
    expose = {"type": "LoadBalancer", "loadBalancerClass": "example.org/own", "annotations": {"example.org/a": "1"}}
    api.kubectl("apply", "-f", "-", input=json.dumps(manifest("annotated", SILOS, server={"expose": expose})))
    path = "/api/v1/namespaces/default/services/annotated-server"

    def annotations() -> dict[str, str]:
        return {**((api.client.find(path) or {"metadata": {}})["metadata"].get("annotations") or {})}

    until(lambda: {**SCHEME, "example.org/a": "1"}.items() <= annotations().items(), "a Service", told=operator.log)
    service = api.client.find(path)
    assert service is not None
    assert service["spec"]["loadBalancerClass"] == "example.org/own"
    api.kubectl("annotate", "svc/annotated-server", "cloud.example.org/balancer=b-1")
    edit = {"op": "replace", "path": "/spec/server/expose/annotations", "value": {"example.org/b": "2"}}
    api.kubectl("patch", "fj", "annotated", "--type=json", "-p", json.dumps([edit]))
    until(lambda: "example.org/b" in annotations(), "the edit reaches the Service", told=operator.log)
    found = annotations()
    assert "example.org/a" not in found
    assert found["cloud.example.org/balancer"] == "b-1"
    assert SCHEME.items() <= found.items()
    api.kubectl("delete", "fj", "annotated", "--timeout=60s")


def test_a_route_has_the_version_that_the_api_server_has(api: Api, operator: Operator) -> None:
    """Before release 1.5, the Gateway API had v1alpha2."""
    gateways(api)
    install(api, SILOS)
    operator.start()
    expose = {"type": "Gateway", "gatewayRef": {"name": "front"}}
    for newer, version in ((True, "v1"), (False, "v1alpha2")):
        _serves(api, {"v1": newer, "v1alpha2": not newer})
        job = f"routed-{version}"
        api.kubectl("apply", "-f", "-", input=json.dumps(manifest(job, SILOS, server={"expose": expose})))
        path = f"{ROUTES}/{version}/namespaces/default/tlsroutes/{job}-server"
        until(lambda path=path: api.client.find(path), f"a route of {version}", told=operator.log)
        api.kubectl("delete", "fj", job, "--timeout=60s")
    _serves(api, {"v1": True, "v1alpha2": False})


def _names_in_certificate(api: Api, job: str) -> set[str]:
    secret = api.client.find(f"/api/v1/namespaces/default/secrets/{job}-server-tls")
    assert secret is not None
    certificate = x509.load_pem_x509_certificate(b64decode(secret["data"]["tls.crt"]))
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return {*names.get_values_for_type(x509.DNSName)}


def _as_on_openshift(api: Api) -> None:
    """Returns when the API server refuses pods that name their user."""
    both = {"apiVersion": "v1", "kind": "List", "items": [OPENSHIFT, BINDING]}
    api.kubectl("apply", "-f", "-", input=json.dumps(both))
    container = {"name": "a", "image": "a"}
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "fixed-user", "labels": {"umbel.dev/job": "balanced"}},
        "spec": {"securityContext": {"runAsUser": 65532}, "containers": [container]},
    }

    def refused() -> bool:
        try:
            api.kubectl("create", "--dry-run=server", "-f", "-", input=json.dumps(pod))
        except ClusterError as error:
            return "must be in the ranges" in str(error)
        return False

    until(refused, "a pod that names its user is refused")


def _serves(api: Api, versions: dict[str, bool]) -> None:
    definition = json.loads(api.kubectl("get", "crd", "tlsroutes.gateway.networking.k8s.io", "-o", "json"))
    for version in definition["spec"]["versions"]:
        version["served"] = versions.get(version["name"], False)
    api.kubectl("replace", "-f", "-", input=json.dumps(definition))

    def seen() -> bool:
        found = {version: api.client.find(f"{ROUTES}/{version}") or {"resources": []} for version in versions}
        return versions == {v: any(r["name"] == "tlsroutes" for r in f["resources"]) for v, f in found.items()}

    until(seen, f"{versions} in what the API server tells of itself")


def _waits(api: Api, job: str) -> bool:
    return condition(api, job, "Progressing").get("reason") == "WaitingForEndpoint" and len(clients(api, job)) == 3


def _gives(api: Api, what: str, told: dict[str, Any]) -> None:
    api.kubectl("patch", what, "--subresource=status", "--type=merge", "-p", json.dumps({"status": told}))
