"""Many FederatedJobs that are applied at once all get their objects, and then the operator writes nothing more."""

import json
from pathlib import Path
from typing import Any

import pytest
from umbel_cluster.api import Api
from umbel_cluster.rest import UMBEL

from .operator_process import Operator, install, manifest, until
from .rights import OPERATOR

pytestmark = pytest.mark.api

WRITES = {"create", "update", "patch", "delete"}

JOBS = 30
PATIENCE = 300.0  # for some 450 writes on a machine that is busy with other tests
POLL_SECONDS = 2.0  # seconds between two lists
SILOS = ["one", "two", "three"]


def test_thirty_jobs_at_once(api: Api, tmp_path: Path) -> None:
    install(api, SILOS)
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "many"}}
    jobs = [manifest(f"job-{number}", SILOS, "many") for number in range(JOBS)]
    operator = Operator(api.kubeconfig_for("umbel-system", "umbel-operator"), tmp_path)
    operator.start()
    try:
        listed = {"apiVersion": "v1", "kind": "List", "items": [namespace, *jobs]}
        api.kubectl("apply", "--server-side", "-f", "-", input=json.dumps(listed))
        made = lambda path: _count(api, path, "umbel.dev/job-namespace=many")  # noqa: E731
        until(lambda: made("/apis/apps/v1/statefulsets") == JOBS, "a server for each", PATIENCE, every=POLL_SECONDS)
        until(
            lambda: made(f"{UMBEL}/federatedclients") >= JOBS * len(SILOS),
            "clients for each",
            PATIENCE,
            every=POLL_SECONDS,
        )
        seen = [-1]
        rest = lambda: _same_as_last(seen, _written(api))  # noqa: E731
        until(rest, "rest: nothing written for five seconds", 240, every=5.0)
        for job in jobs:  # kubectl deletes no more than a few a second, or all in one call that may time out
            assert api.client.status("DELETE", f"{UMBEL}/namespaces/many/federatedjobs/{_name(job)}") == 200
        until(
            lambda: _count(api, f"{UMBEL}/namespaces/many/federatedjobs") == 0,
            "all deleted",
            PATIENCE,
            every=POLL_SECONDS,
        )
        assert operator.runs, operator.log()
    finally:
        operator.kill()


def _name(job: dict[str, Any]) -> str:
    return str(job["metadata"]["name"])


def _count(api: Api, path: str, selector: str = "") -> int:
    return len(api.client.listed(path, selector))


def _written(api: Api) -> int:
    """Returns the operator's writes, without its heartbeat."""
    writes = (call for call in api.calls(OPERATOR) if call["verb"] in WRITES)
    return sum(call["objectRef"]["resource"] != "leases" for call in writes)


def _same_as_last(seen: list[int], now: int) -> bool:
    same, seen[0] = now == seen[0], now
    return same
