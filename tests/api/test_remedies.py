"""What messages and the manual advise when a silo's access is lost or stolen, carried out with a real API server."""

import json
from pathlib import Path

import pytest
import yaml
from umbel_cluster.tools import ClusterError

from umbel_operator.agent.decisions.joining import HubMembership, JoinError

from .joining import Agent, Hub, renewed, running
from .operator_process import until

pytestmark = pytest.mark.api


def is_admitted(hub: Hub, kubeconfig: Path) -> bool:
    try:
        hub.api.kubectl("get", "fc", "--kubeconfig", str(kubeconfig))
    except ClusterError as error:
        if "nauthorized" not in str(error) and "logged in" not in str(error):
            raise
        return False
    return True


def test_a_silo_whose_secret_the_hub_has_lost_is_invited_again(hub: Hub, silo: str, agent: Agent) -> None:
    agent.join(hub.invite(silo))
    hub.api.kubectl("delete", "secret", "umbel-join", "-n", f"umbel-silo-{silo}")
    with pytest.raises(JoinError, match="invite the silo again"):
        renewed(HubMembership(**agent.membership))
    agent.join(hub.invite(silo))
    assert renewed(HubMembership(**agent.membership)).joined
    assert is_admitted(hub, agent.kubeconfig())


def test_a_damaged_membership_is_removed_and_the_silo_joins_anew(hub: Hub, silo: str, agent: Agent) -> None:
    agent.join(hub.invite(silo))
    (agent.state / "membership.json").write_text("{")
    bundle = hub.invite(silo)
    assert "remove it, and join with a new bundle" in agent.join(bundle, fails=True)
    (agent.state / "membership.json").unlink()
    agent.join(bundle)
    assert is_admitted(hub, agent.kubeconfig())


def test_a_silo_with_a_stolen_kubeconfig_is_removed_and_added_again(hub: Hub, silo: str, agent: Agent) -> None:
    """Its agent runs all the time, and finds the new kubeconfig in the file of --hub."""
    stolen, own = agent.folder / "stolen", agent.folder / "own"
    stolen.write_text(hub.umbel("silo", "add", silo))
    own.write_text(stolen.read_text())
    assert is_admitted(hub, stolen)
    with running(agent, "--hub", own):
        until(lambda: hub.condition(silo, "Ready").get("status") == "True", "alive", told=agent.log)
        hub.umbel("silo", "remove", silo)
        until(lambda: "add the silo again with `umbel silo add`" in agent.log(), "the remedy", told=agent.log)
        own.write_text(hub.umbel("silo", "add", silo))
        until(lambda: hub.condition(silo, "Ready").get("status") == "True", "alive again", told=agent.log)
    assert not is_admitted(hub, stolen)


def test_a_silo_goes_to_another_hub_once_its_membership_is_removed(hub: Hub, silo: str, agent: Agent) -> None:
    agent.join(hub.invite(silo))
    agent.rewrite(trust_domain="earlier.example.org")
    bundle = hub.invite(silo)
    assert f"to switch hubs, remove {agent.state / 'membership.json'}" in agent.join(bundle, fails=True)
    (agent.state / "membership.json").unlink()
    with running(agent, "--join", bundle):
        until(lambda: hub.condition(silo, "Ready").get("status") == "True", "alive", told=agent.log)
    assert agent.membership["trust_domain"] == "umbel.local"


def test_a_bundle_that_was_lost_or_damaged_is_replaced(hub: Hub, silo: str, agent: Agent) -> None:
    assert "invite the silo again" in hub.umbel("silo", "invite", silo, "-o", agent.folder, fails=True)
    bundle = hub.invite(silo)
    whole = yaml.safe_load(bundle.read_text())
    bundle.write_text(yaml.safe_dump({name: part for name, part in whole.items() if name != "token"}))
    assert "invite the silo again" in agent.join(bundle, fails=True)
    agent.join(hub.invite(silo))
    assert is_admitted(hub, agent.kubeconfig())


def test_a_missing_key_is_added_to_the_secret_of_a_data_set(hub: Hub, tmp_path: Path) -> None:
    rows = {"secretEnv": [{"name": "PASSWORD", "secret": "rows"}]}
    site = {"silo": "a", "policy": {"images": ["*"]}, "datasets": {"rows": rows}}
    (tmp_path / "site.yaml").write_text(yaml.safe_dump(site))
    check = ("agent", "check", "--site", tmp_path / "site.yaml", "--volumes", "--namespace=default")
    hub.api.kubectl("create", "secret", "generic", "rows", "--from-literal=USER=a")
    try:
        hub.umbel(*check, fails=True)
        hub.api.kubectl("patch", "secret", "rows", "--type=merge", "-p", json.dumps({"stringData": {"PASSWORD": "b"}}))
        assert "a Secret of dataset rows: good" in hub.umbel(*check)
    finally:
        hub.api.kubectl("delete", "secret", "rows")


def test_a_stolen_ca_is_replaced_at_once_and_silos_are_invited_again(hub: Hub, silo: str, agent: Agent) -> None:
    def trusted() -> str:
        published = hub.api.kubectl("get", "configmap", "umbel-join", "-n", "umbel-system", "-o", "json")
        return str(json.loads(published)["data"]["authorities"])

    agent.join(hub.invite(silo))
    before, stolen = HubMembership(**agent.membership), trusted()
    hub.umbel("hub", "ca", "rotate")
    assert "use --overlap 0 if a key was stolen" in hub.umbel("hub", "ca", "rotate", fails=True)
    hub.umbel("hub", "ca", "rotate", "--overlap", "0")
    until(lambda: stolen not in trusted(), "the stolen CA is not trusted", told=hub.log)
    with pytest.raises(JoinError):
        renewed(before)
    agent.join(hub.invite(silo))
    after = renewed(HubMembership(**agent.membership))
    assert after.authorities == trusted()
