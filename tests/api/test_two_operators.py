"""Only the holder of the Lease reconciles, and a job that has ended stays so, whoever writes its status."""

import json
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from umbel_cluster.api import Api
from umbel_cluster.rest import UMBEL

from umbel_operator.api.conditions import timestamp
from umbel_operator.hub import lease
from umbel_operator.hub.lease import LeaseLost, OperatorLease
from umbel_operator.kube import CONFIG_MAP, ApiError, Kube

from .operator_process import Operator, condition, install, manifest, until

pytestmark = pytest.mark.api

SILOS = ["one", "two", "three"]
SYSTEM = "umbel-system"
LEASES = f"/apis/coordination.k8s.io/v1/namespaces/{SYSTEM}/leases"


@pytest.fixture
def operators(api: Api, tmp_path: Path) -> Iterator[list[Operator]]:
    """Two operators with the chart's rights, which are not started yet."""
    install(api, SILOS)
    pair = []
    for name in ("first", "second"):
        (tmp_path / name).mkdir()
        pair.append(Operator(api.kubeconfig_for(SYSTEM, "umbel-operator"), tmp_path / name))
    yield pair
    for operator in pair:
        operator.kill()


def test_the_second_operator_waits_and_takes_over_when_the_first_is_killed(api: Api, operators: list[Operator]) -> None:
    first, second = operators
    first.start()
    until(lambda: '"ready"' in first.log(), "the first operator", told=first.log)
    second.start()
    until(lambda: "waiting for the operator's Lease" in second.log(), "the second one waits", told=second.log)
    assert '"ready"' not in second.log()
    first.kill()
    api.kubectl("create", "--filename=-", input=json.dumps(manifest("after-the-kill", SILOS)))
    until(lambda: condition(api, "after-the-kill", "Progressing"), "the second one reconciles", told=second.log)


def test_the_api_server_refuses_to_reopen_a_job(api: Api) -> None:
    install(api, [])
    api.kubectl("create", "--filename=-", input=json.dumps(manifest("ended", SILOS, managedBy="example.org/test")))
    path = f"{UMBEL}/namespaces/default/federatedjobs/ended/status"
    assert api.client.status("PATCH", path, {"status": {"completionTime": timestamp(1e9)}}) == 200
    assert api.client.status("PATCH", path, {"status": {"observedGeneration": 1}}) == 200
    for other in (None, timestamp(2e9)):
        assert api.client.status("PATCH", path, {"status": {"completionTime": other}}) == 422


def hand_to(api: Api, holder: str, age: float, duration: int) -> None:
    renewed = timestamp(time.time() - age).replace("Z", ".000000Z")
    spec = {"holderIdentity": holder, "renewTime": renewed, "leaseDurationSeconds": duration}
    body = {"metadata": {"name": "umbel-operator"}, "spec": spec}
    assert api.client.status("POST", LEASES, body) == 201 or api.client.status(
        "PATCH", f"{LEASES}/umbel-operator", body
    )


async def test_a_lease_is_taken_once_it_has_expired(api: Api) -> None:
    holder, duration = "other-pod_1_ab", 20
    install(api, [])
    kube = Kube.from_kubeconfig(api.kubeconfig_for(SYSTEM, "umbel-operator"))
    try:
        waiting = OperatorLease(kube, SYSTEM)
        hand_to(api, holder, -3600, duration)  # so that it does not expire while the test runs
        assert await waiting.beat() == duration
        assert not waiting.acquired.is_set()
        hand_to(api, holder, duration + 2, duration)
        await waiting.beat()
        assert waiting.acquired.is_set()
        await waiting.release()
        assert "holderIdentity" not in (api.client.find(f"{LEASES}/umbel-operator") or {})["spec"]
    finally:
        await kube.close()


async def test_a_holder_that_may_have_lost_the_lease_writes_nothing(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    install(api, [])
    kube = Kube.from_kubeconfig(api.kubeconfig_for(SYSTEM, "umbel-operator"))
    holder = OperatorLease(kube, SYSTEM)
    kube.check_write = holder.check_write
    try:
        hand_to(api, "", 0, 20)
        await holder.beat()
        with monkeypatch.context() as patched:
            patched.setattr(lease, "WRITE_SECONDS", 0.0)
            with pytest.raises(ApiError, check=lambda error: error.reason == "LeaseExpired"):
                await kube.patch(CONFIG_MAP, "none", SYSTEM, {})
        assert await kube.patch(CONFIG_MAP, "none", SYSTEM, {}) is None
        hand_to(api, "other-pod_1_ab", 0, 20)
        with pytest.raises(LeaseLost, match="was taken over by other-pod_1_ab"):
            await holder.beat()
        with pytest.raises(ApiError, check=lambda error: error.reason == "LeaseExpired"):
            await kube.patch(CONFIG_MAP, "none", SYSTEM, {})
    finally:
        await kube.close()
