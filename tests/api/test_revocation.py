"""Inviting a silo again revokes its access, and its agent takes the new bundle. With a real API server."""

import asyncio
import json
import signal
from typing import Any

import pytest
import yaml
from cryptography import x509
from umbel_cluster.ports import free_port
from umbel_cluster.tools import ClusterError

from umbel_operator.agent.decisions.joining import HubMembership
from umbel_operator.agent.join.rejoining import BundleFile
from umbel_operator.agent.storage.membership import KEY, SecretStore
from umbel_operator.kube import Kube

from .joining import IMAGE, Agent, Hub, joined, running
from .operator_process import clients, manifest, until

pytestmark = pytest.mark.api


def requested_key(hub: Hub, job: str) -> Any:
    found = [(client.get("status") or {}).get("certificateRequest") for client in clients(hub.api, job)]
    return x509.load_pem_x509_csr(found[0].encode()).public_key() if any(found) else None


@pytest.mark.parametrize("by_option", [True, False])
def test_a_new_invitation_ends_tokens_and_keys(hub: Hub, silo: str, agent: Agent, by_option: bool) -> None:
    bundle = hub.invite(silo)
    first = bundle.read_text()
    agent.join(bundle)
    agent.python = "/bin/false"  # there is no server to train with
    job = manifest("revoked", [silo, "never-1", "never-2"], app={"image": IMAGE, "client": "client:app"})
    hub.api.kubectl("apply", "-f", "-", input=json.dumps(job))
    try:
        with running(agent):
            earlier = until(lambda: requested_key(hub, "revoked"), "a client's key", told=agent.log)
        (state,) = agent.state.glob("clients/*/state")
        (state / "private").write_text("trained")
        with_old_token = ("get", "fc", "--kubeconfig", str(agent.kubeconfig()))
        assert "revoked" in hub.api.kubectl(*with_old_token)

        hub.invite(silo)
        with pytest.raises(ClusterError, match=r"nauthorized|logged in"):
            hub.api.kubectl(*with_old_token)
        assert requested_key(hub, "revoked") is None

        if not by_option:
            agent.join(bundle)
        with running(agent, *(("--join", bundle) if by_option else ())):
            assert until(lambda: requested_key(hub, "revoked"), "a new key", told=agent.log) != earlier
        assert (state / "private").read_text() == "trained"
    finally:
        hub.api.kubectl("delete", "fj", "revoked", "--timeout=60s")
    membership = agent.membership
    bundle.write_text(first)
    assert "TokenNotValid" in agent.join(bundle, fails=True)
    assert agent.membership == membership


def test_a_running_agent_takes_a_new_bundle(hub: Hub, silo: str, agent: Agent) -> None:
    """It was given a wrong address of the API. It is paused while the silo is invited again: an agent outside a pod
    ends if the join service tells it of that before the new bundle is there."""
    bundle = hub.invite(silo)
    agent.join(bundle)
    config = yaml.safe_load(agent.membership["kubeconfig"])
    config["clusters"][0]["cluster"]["server"] = f"https://127.0.0.1:{free_port()}"
    agent.rewrite(kubeconfig=yaml.safe_dump(config))
    with running(agent, "--join", bundle):
        until(lambda: "the hub is not reachable" in agent.log(), "cut off", told=agent.log)
        agent.process.send_signal(signal.SIGSTOP)
        try:
            hub.invite(silo)
        finally:
            agent.process.send_signal(signal.SIGCONT)
        until(lambda: "the silo has joined the hub" in agent.log(), "joined", told=agent.log)
        until(lambda: hub.condition(silo, "Ready").get("status") == "True", "alive", told=agent.log)


@pytest.mark.parametrize("was_told", [False, True])
def test_an_agent_that_is_replaced_while_it_takes_a_new_bundle_leaves_its_key(
    hub: Hub, silo: str, agent: Agent, was_told: bool
) -> None:
    """Helm changes the bundle and replaces the pod at once. The test does what the old pod had time for: the hub has
    accepted its new key. ``was_told``: it had heard before that its access was revoked."""

    async def old_pod(kept: HubMembership) -> None:
        api = Kube.from_kubeconfig(hub.api.kubeconfig)
        try:
            store = SecretStore(api, silo, "membership")
            await store.save(kept)
            await (file := BundleFile(bundle, kept, store)).look()
            assert file.accepted is not None
            await store.save(kept.left() if was_told else kept)
        finally:
            await api.close()

    hub.api.kubectl("apply", "-f", "-", input=hub.api.kubectl("create", "ns", silo, "--dry-run=client", "-o", "json"))
    earlier, bundle = joined(hub.invite(silo)), hub.invite(silo)
    asyncio.run(old_pod(earlier))
    agent.start_as_in_a_pod(hub.api.kubeconfig, bundle)
    until(lambda: hub.condition(silo, "Ready").get("status") == "True", "alive", told=agent.log)
    assert not hub.condition(silo, "TokenReused")
    assert list(json.loads(hub.api.kubectl("get", "secret", "membership", "-n", silo, "-o", "json"))["data"]) == [KEY]
