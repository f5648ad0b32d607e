"""The removal of an agent stops the agent first, then removes its clients with all their objects."""

import asyncio
from types import SimpleNamespace

import pytest
from unit.operator.agent.cluster_in_memory import HERE, TIME, Cluster
from unit.operator.agent.silo import UID, site_file

from umbel_operator.agent.audit import chain
from umbel_operator.agent.maintenance import uninstall
from umbel_operator.agent.storage import audit_record
from umbel_operator.agent.storage.audit_parts import RecordSecrets
from umbel_operator.agent.storage.in_namespace import NamespaceStorage
from umbel_operator.agent.values.federatedclient import CLIENT, HUB, SILO

RETAINED = "umbel.dev/retained"


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    made = Cluster()
    monkeypatch.setattr(uninstall, "time", made.clock)
    monkeypatch.setattr(uninstall, "asyncio", SimpleNamespace(**vars(asyncio) | {"sleep": made.clock.sleep}))
    return made


async def test_the_agent_is_scaled_to_zero_and_its_end_awaited(cluster: Cluster) -> None:
    await cluster.stop()
    assert cluster.one("Deployment", "agent")["spec"]["replicas"] == 0
    assert "agent-1" not in cluster.names("Pod")


async def test_an_agent_that_does_not_stop_ends_the_removal(cluster: Cluster) -> None:
    cluster.pods_stop = False
    with pytest.raises(TimeoutError, match=r"the agent's pod \(app=agent\) still exists"):
        await cluster.stop()


async def test_only_retained_state_is_left(cluster: Cluster) -> None:
    await cluster.remove()
    assert cluster.of_client("digits-1") == ["PersistentVolumeClaim"]
    assert cluster.one("PersistentVolumeClaim", "digits-1")["metadata"]["labels"][RETAINED] == "true"
    assert len(cluster.of_client("digits-2")) == 5, "another silo's in the same namespace"
    assert cluster.said == ["1 clients removed"]


async def test_the_audit_record_gets_the_end_of_each_client(cluster: Cluster) -> None:
    store = RecordSecrets(cluster, HERE, "hospital-a")  # type: ignore[arg-type]
    await audit_record.append(store, [{"audit": "allowed", "name": "digits-1", "uid": UID}])
    await cluster.remove()
    found = chain.read(await store.parts())
    assert not found.faults
    assert [(it["audit"], it.get("rounds_sent") or it.get("detail")) for it in found.entries[1:]] == [
        ("stopped", "1-4"),
        ("gone", "the agent was uninstalled"),
    ]


async def test_a_damaged_audit_record_does_not_stop_the_removal(cluster: Cluster) -> None:
    await RecordSecrets(cluster, HERE, "hospital-a").replace(1, "", "damaged")  # type: ignore[arg-type]
    await cluster.remove()
    assert cluster.of_client("digits-1") == ["PersistentVolumeClaim"]
    assert "was not written to the audit record" in cluster.said[0]


async def test_clients_of_another_hub_stay(cluster: Cluster) -> None:
    """Its agent shares the namespace, and its silo has the same name."""
    labels = {SILO: "hospital-a", CLIENT: "digits-3"}
    for kind in ("Deployment", "Secret", "NetworkPolicy"):
        cluster.put(kind, "digits-3", HERE, labels={**labels, HUB: "another"})
    cluster.put("Pod", "digits-3-pod", HERE, labels=labels)
    await cluster.remove()
    assert len(cluster.of_client("digits-3")) == 4
    assert cluster.said == ["1 clients removed"]


async def test_a_pod_that_is_ending_keeps_its_network_policy(cluster: Cluster) -> None:
    seen: list[tuple[bool, bool]] = []
    usual = cluster.controllers

    def watched() -> None:
        seen.append(("digits-1-pod" in cluster.names("Pod"), "digits-1" in cluster.names("NetworkPolicy")))
        usual()

    cluster.clock.meanwhile = watched
    await cluster.remove()
    assert (True, True) in seen
    assert (True, False) not in seen
    assert "digits-1" not in cluster.names("NetworkPolicy")


async def test_state_that_is_not_retained_is_deleted(cluster: Cluster) -> None:
    await cluster.remove(retain=False)
    assert cluster.of_client("digits-1") == []


async def test_pods_that_do_not_end_are_reported(cluster: Cluster) -> None:
    cluster.pods_stop = False
    began = cluster.clock.now
    await cluster.remove()
    assert cluster.said == ["timed out waiting for 1 of 1 clients: digits-1"]
    assert cluster.clock.now - began > TIME
    assert set(cluster.of_client("digits-1")) == {"NetworkPolicy", "PersistentVolumeClaim", "Pod"}


async def test_the_removal_may_be_repeated(cluster: Cluster) -> None:
    await cluster.remove()
    await cluster.remove()
    assert cluster.said == ["1 clients removed", "0 clients removed"]


@pytest.mark.parametrize("secret", ["umbel-hub", ""])
async def test_approvals_and_the_access_to_the_hub_are_deleted(cluster: Cluster, secret: str) -> None:
    await uninstall.forget(NamespaceStorage(cluster, HERE, site_file(), secret), print)  # type: ignore[arg-type]
    assert set(cluster.names("ConfigMap")) == {f"umbel-{it}-hospital-b" for it in ("requests", "answers", "series")}
    assert ("umbel-hub" in cluster.names("Secret")) == (not secret)
