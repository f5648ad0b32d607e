"""`umbel hub check` with kubectl's login, for a hub whose entrance has only an IP address.

API server, operator and entrance are real. No controller of load balancers runs, so the test assigns the address.
"""

import contextlib
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from needs import IPV6
from umbel_cluster.api import Api
from umbel_cluster.ports import free_port

from .entrance import entrance
from .joining import Agent, Hub, running
from .operator_process import UMBEL, install, until

pytestmark = [pytest.mark.api, pytest.mark.process]

SERVICE = ("umbel-entrance", "-n", "umbel-system")
ENTRANCE = "the entrance, from this machine"
STORAGE = "a default StorageClass"


@pytest.fixture
def cleanup() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as stack:
        yield stack


def check(kubeconfig: Path) -> tuple[int, dict[str, str]]:
    environment = {**os.environ, "KUBECONFIG": str(kubeconfig)}
    done = subprocess.run([UMBEL, "hub", "check"], env=environment, capture_output=True, text=True, timeout=120)
    assert done.stderr == ""
    return done.returncode, dict(line.split(": ", 1) for line in done.stdout.splitlines())


@pytest.mark.parametrize("host", ["127.0.0.1", pytest.param("[::1]", marks=IPV6)])
def test_from_a_new_hub_to_a_silo_that_has_joined(
    api: Api, host: str, tmp_path: Path, cleanup: contextlib.ExitStack
) -> None:
    install(api, [])
    hub, inner, port = Hub(api, tmp_path), f"127.0.0.1:{free_port()}", free_port()
    api.kubectl("create", "service", "loadbalancer", *SERVICE, f"--tcp={port}")
    cleanup.callback(api.kubectl, "delete", "service", *SERVICE)
    api.kubectl("delete", "secret", "umbel-entrance-tls", "-n", "umbel-system", "--ignore-not-found")
    hub.entrance = f"wss://{host}:{port}"
    cleanup.callback(hub.stop)
    hub.start(0, "--entrance", f"https://{host}:{port}", "--entrance-join", inner)
    until(
        lambda: api.client.find("/apis/coordination.k8s.io/v1/namespaces/umbel-system/leases/umbel-operator"), "a beat"
    )

    code, lines = check(api.kubeconfig)
    assert code == 0, "0.7.0 has passed such a hub"
    assert all(lines[subject].startswith("warning: ") for subject in (STORAGE, ENTRANCE))
    assert "install a volume provisioner" in lines[STORAGE]
    assert f"{host}:{port} is unreachable" in lines[ENTRANCE]
    assert "has no address yet" in lines[ENTRANCE]

    status = {"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.9"}]}}}
    api.kubectl("patch", "service", *SERVICE, "--subresource=status", "-p", json.dumps(status))
    storage = {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "fast"}}
    api.kubectl("apply", "-f", "-", input=json.dumps({**storage, "provisioner": "kubernetes.io/aws-ebs"}))
    cleanup.callback(api.kubectl, "delete", "storageclass", "fast")
    _, lines = check(api.kubeconfig)
    assert "has the address 192.0.2.9" in lines[ENTRANCE]
    api.kubectl(*lines[STORAGE].partition("run: kubectl ")[2].replace("NAME", "fast").split())
    assert check(api.kubeconfig)[1][STORAGE].startswith("warning: fast needs the CSI driver ebs.csi.aws.com")
    driver = {**storage, "kind": "CSIDriver", "metadata": {"name": "ebs.csi.aws.com"}, "spec": {}}
    api.kubectl("apply", "-f", "-", input=json.dumps(driver))
    cleanup.callback(api.kubectl, "delete", "csidriver", "ebs.csi.aws.com")

    cleanup.enter_context(entrance(api, tmp_path, inner, port, host))
    code, lines = check(api.kubeconfig)
    assert (code, set(lines.values()), len(lines)) == (0, {"good"}, 7)
    _, lines = check(api.kubeconfig_for("umbel-system", "default"))
    assert lines[STORAGE].startswith("not checked, permission denied")

    agent = Agent("by-address", tmp_path)
    assert hub.entrance in agent.join(hub.invite(agent.silo))
    cleanup.callback(hub.umbel, "silo", "remove", agent.silo)
    with running(agent):
        lease = f"/apis/coordination.k8s.io/v1/namespaces/umbel-silo-{agent.silo}/leases/umbel-agent"
        until(lambda: api.client.find(lease), "the agent's heartbeat", told=agent.log)
