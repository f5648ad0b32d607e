"""An operator that finds silos and no CA makes none, and goes on once the CA is restored."""

import http.client
import json
import urllib.request
from pathlib import Path

import pytest
from commands import umbel
from umbel_cluster.api import Api
from umbel_cluster.ports import free_port
from umbel_cluster.rest import UMBEL

from .operator_process import Operator, install, until

pytestmark = pytest.mark.api

CA = "/api/v1/namespaces/umbel-system/secrets/umbel-ca"
LEASE = "/apis/coordination.k8s.io/v1/namespaces/umbel-system/leases/umbel-operator"


def probe(port: int, path: str) -> int:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request("GET", path)
        return connection.getresponse().status
    finally:
        connection.close()


def metric(port: int, name: str) -> float:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=30) as answer:
        return next(float(line.split()[1]) for line in answer if line.startswith(f"{name} ".encode()))


def is_idle(api: Api) -> bool:
    return "umbel.dev/idle-since" in (api.client.find(LEASE) or {})["metadata"].get("annotations", {})


def test_a_lost_ca_is_not_replaced(api: Api, tmp_path: Path) -> None:
    install(api, ["clinic"])
    port = free_port()
    operator = Operator(api.kubeconfig_for("umbel-system", "umbel-operator"), tmp_path, f"--http=127.0.0.1:{port}")
    as_admin = ("--kubeconfig", api.kubeconfig)
    try:
        operator.start()  # a new hub makes its CA, although its Silo came first
        until(lambda: (api.client.find(f"{UMBEL}/silos/clinic") or {}).get("status"), "a status", told=operator.log)
        assert metric(port, "fl_authority_lost") == 0
        first_start = metric(port, "process_start_time_seconds")
        original = (api.client.find(CA) or {})["data"]
        umbel("hub", "ca", "backup", tmp_path / "ca.pem", *as_admin)
        api.kubectl("delete", "secret", "umbel-ca", "--namespace=umbel-system")
        until(lambda: metric(port, "fl_authority_lost") == 1, "the running operator to notice", told=operator.log)
        operator.kill()

        operator.start()
        until(lambda: "umbel hub ca restore FILE" in operator.log(), "the remedy", told=operator.log)
        assert api.client.find(CA) is None
        assert (probe(port, "/healthz"), probe(port, "/readyz")) == (200, 503)
        assert metric(port, "fl_authority_lost") == 1
        assert metric(port, "process_start_time_seconds") > first_start
        until(lambda: is_idle(api), "the Lease to say that nothing is reconciled")
        assert "Secret umbel-ca is missing" in umbel("hub", "status", *as_admin)

        umbel("hub", "ca", "restore", tmp_path / "ca.pem", *as_admin)
        until(lambda: probe(port, "/readyz") == 200, "readiness", told=operator.log)
        assert (api.client.find(CA) or {})["data"] == original
        assert metric(port, "fl_authority_lost") == 0
        until(lambda: not is_idle(api), "the Lease to say that the operator works")
    finally:
        operator.kill()


def test_a_refused_watch_shows_in_the_metrics_until_the_role_is_back(api: Api, tmp_path: Path) -> None:
    install(api, [])
    port = free_port()
    operator = Operator(api.kubeconfig_for("umbel-system", "umbel-operator"), tmp_path, f"--http=127.0.0.1:{port}")
    rules = json.loads(api.kubectl("get", "clusterrole", "umbel-operator", "--output=json"))["rules"]

    def allow(rules: list[object]) -> None:
        api.kubectl("patch", "clusterrole", "umbel-operator", "--type=merge", "-p", json.dumps({"rules": rules}))

    try:
        allow([rule for rule in rules if rule["resources"] != ["pods"]])
        operator.start()
        until(lambda: "rejected a watch" in operator.log(), "the refusal", told=operator.log)
        assert metric(port, "fl_operator_watches_refused") == 1
        allow(rules)
        until(lambda: metric(port, "fl_operator_watches_refused") == 0, "the watch", told=operator.log)
    finally:
        allow(rules)
        operator.kill()
