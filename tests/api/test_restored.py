"""A hub is backed up, lost, and restored into another API server, under an agent that runs all the time. There are no
nodes, so the test writes the jobs' progress and the restored volume's claim itself."""

import json
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from umbel_cluster.api import serving
from umbel_cluster.ports import free_port

from umbel_operator.agent.decisions.joining import HubMembership, JoinError

from .joining import IMAGE, Agent, Hub, renewed, running
from .operator_process import clients, condition, install, made, manifest, status, until

pytestmark = pytest.mark.api
ENDED = "2026-01-01T00:00:00Z"
COMPLETE = {"type": "Complete", "status": "True", "reason": "Done", "message": "", "lastTransitionTime": ENDED}
PROGRESS = {"going": {"round": {"number": 3}}, "ended": {"conditions": [COMPLETE], "completionTime": ENDED}}


def new_hub(stack: ExitStack, folder: Path) -> Hub:
    folder.mkdir()
    hub = Hub(stack.enter_context(serving(folder)), folder)
    install(hub.api, [])
    stack.callback(hub.stop)
    return hub


def of_kind(hub: Hub, job: str, kind: str) -> list[dict[str, Any]]:
    return [obj for obj in made(hub.api, job).values() if obj["kind"] == kind]


def run_jobs(hub: Hub) -> None:
    for job in PROGRESS:
        balanced = {"expose": {"type": "LoadBalancer", "loadBalancerClass": "example.org/none"}}
        body = manifest(job, ["kept", "b", "c"], app={"image": IMAGE, "client": "client:app"}, server=balanced)
        hub.api.kubectl("apply", "-f", "-", input=json.dumps(body))
        until(lambda job=job: any("certificate" in it["spec"] for it in clients(hub.api, job)), "a certificate")
    hub.stop()
    for job, progress in PROGRESS.items():
        hub.api.kubectl(
            "patch", "fj", job, "--subresource=status", "--type=merge", "-p", json.dumps({"status": progress})
        )


def add_a_team(hub: Hub) -> None:
    """Adds a silo that was not invited, and a job in a namespace of its own."""
    hub.umbel("silo", "add", "added")
    hub.api.kubectl("create", "namespace", "team")
    hub.api.kubectl("apply", "-f", "-", input=json.dumps(manifest("theirs", ["a", "b", "c"], "team", suspend=True)))
    until(lambda: hub.api.kubectl("get", "fj", "theirs", "-n", "team", "-o", "jsonpath={.status}"), "its status")


def clear_the_way(hub: Hub, backup: Path) -> None:
    """Provokes the other obstacles of a restore, and removes them as their messages say."""
    hub.api.kubectl("apply", "-f", "-", input=json.dumps(manifest("ended", ["x", "y", "z"])))
    refused = hub.umbel("hub", "restore", backup, fails=True)
    assert "team/theirs: its namespace is missing; create it" in refused
    assert "default/ended: the hub already has a job with this name, but with a different spec." in refused
    hub.api.kubectl("create", "namespace", "team")
    hub.api.kubectl("delete", "fj", "ended")


def test_jobs_and_agents_go_on_in_a_restored_hub(tmp_path: Path) -> None:
    port, agent, backup = free_port(), Agent("kept", tmp_path), tmp_path / "hub.json"
    with ExitStack() as stack:
        with ExitStack() as lost:
            old = new_hub(lost, tmp_path / "old")
            old.start(port)
            agent.join(old.invite("kept"))
            stack.enter_context(running(agent))
            add_a_team(old)
            run_jobs(old)
            old.umbel("hub", "backup", backup)
            old.umbel("hub", "ca", "backup", tmp_path / "ca.pem")
            (server,), (claim,) = (of_kind(old, "going", kind) for kind in ("StatefulSet", "PersistentVolumeClaim"))
        assert backup.stat().st_mode & 0o077 == 0
        (key_file,) = agent.state.glob("clients/going-*/tls/tls.key")
        keys = agent.membership["key"], key_file.read_text()

        hub = new_hub(stack, tmp_path / "new")
        hub.umbel("hub", "ca", "restore", tmp_path / "ca.pem")
        hub.start(port)
        with pytest.raises(JoinError, match="wait for `umbel hub restore`"):
            renewed(HubMembership(**agent.membership))
        until(lambda: hub.api.kubectl("get", "lease", "-n", "umbel-system", "-o", "name"), "a heartbeat")
        refused = hub.umbel("hub", "restore", backup, fails=True)
        assert "the operator is running" in refused
        assert f"{claim['metadata']['name']} with its 3 rounds is missing" in refused
        assert not hub.api.kubectl("get", "silo,fj", "-o", "name")

        hub.stop()
        hub.api.kubectl("delete", "lease", "--all", "-n", "umbel-system")  # instead of waiting until it is old
        clear_the_way(hub, backup)
        said = hub.umbel("hub", "restore", backup, "--skip", "default/going")
        assert "2 silos and 2 jobs are restored" in said
        assert "needs a new kubeconfig: `umbel silo add added`" in said
        (tmp_path / "added").write_text(hub.umbel("silo", "add", "added"))
        assert not hub.api.kubectl("get", "fc", "-o", "name", "--kubeconfig", str(tmp_path / "added"))
        bare = {**claim, "apiVersion": "v1", "metadata": {"name": claim["metadata"]["name"]}}
        hub.api.kubectl("create", "-f", "-", input=json.dumps(bare))
        for _ in range(2):
            assert "2 silos and 3 jobs are restored" in hub.umbel("hub", "restore", backup)
        hub.start(port)

        (again,) = until(lambda: of_kind(hub, "going", "StatefulSet"), "the server", told=hub.log)
        assert again["spec"]["template"] == server["spec"]["template"], "the same uid and the same volume"
        owner = hub.api.kubectl("get", "fj", "going", "-o", "jsonpath={.metadata.uid}")
        assert again["metadata"]["ownerReferences"][0]["uid"] == owner
        until(lambda: hub.condition("kept", "Ready").get("status") == "True", "the agent", told=agent.log)
        assert (agent.membership["key"], key_file.read_text()) == keys
        assert status(hub.api, "going")["round"]["number"] == 3
        assert condition(hub.api, "ended", "Complete")["status"] == "True"
        assert not of_kind(hub, "ended", "StatefulSet")
        hub.api.kubectl("delete", "fj", "going", "--timeout=60s")
        assert not clients(hub.api, "going")
