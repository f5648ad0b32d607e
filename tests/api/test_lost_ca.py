"""An operator that finds silos and no CA makes none, and goes on once the CA is restored."""

from __future__ import annotations

import http.client
from pathlib import Path

import pytest
from commands import umbel
from umbel_cluster.api import Api
from umbel_cluster.ports import free_port
from umbel_cluster.rest import UMBEL

from .hub import Operator, install, until

pytestmark = pytest.mark.api

CA = "/api/v1/namespaces/umbel-system/secrets/umbel-ca"


def probe(port: int, path: str) -> int:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request("GET", path)
        return connection.getresponse().status
    finally:
        connection.close()


def test_a_lost_ca_is_not_replaced(api: Api, tmp_path: Path) -> None:
    install(api, ["clinic"])
    port = free_port()
    operator = Operator(api.kubeconfig_for("umbel-system", "umbel-operator"), tmp_path, f"--http=127.0.0.1:{port}")
    as_admin = ("--kubeconfig", api.kubeconfig)
    try:
        operator.start()  # a new hub makes its CA, although its Silo came first
        until(lambda: (api.client.find(f"{UMBEL}/silos/clinic") or {}).get("status"), "a status", told=operator.log)
        operator.kill()
        original = (api.client.find(CA) or {})["data"]
        umbel("hub", "ca", "backup", tmp_path / "ca.pem", *as_admin)
        api.kubectl("delete", "secret", "umbel-ca", "--namespace=umbel-system")

        operator.start()
        until(lambda: "umbel hub ca restore FILE" in operator.log(), "the remedy", told=operator.log)
        assert api.client.find(CA) is None
        assert (probe(port, "/healthz"), probe(port, "/readyz")) == (200, 503)
        assert "Secret umbel-ca is missing" in umbel("hub", "status", *as_admin)

        umbel("hub", "ca", "restore", tmp_path / "ca.pem", *as_admin)
        until(lambda: probe(port, "/readyz") == 200, "readiness", told=operator.log)
        assert (api.client.find(CA) or {})["data"] == original
    finally:
        operator.kill()
