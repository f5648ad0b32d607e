"""The hub can be reached only through a proxy, by its administrator's commands, by an operator outside, and by an
agent."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
import yaml
from behind_a_proxy import URL, Inside, only_way_out, without_proxies
from umbel_cluster.api import Api

from umbel_operator.kube import silo_access

from .operator_process import UMBEL, Operator, condition, install, manifest, until

pytestmark = [
    pytest.mark.api,
    pytest.mark.skipif(os.geteuid() != 0, reason="makes a network namespace, which only root may"),
]
HUB = "kubernetes.default.svc"  # the name in the API server's certificate
JOB, SILO = "proxied", "proxied-1"


def test_operator_and_agent_use_the_proxy_of_their_environment(api: Api, tmp_path: Path) -> None:
    install(api, [SILO])
    kubeconfig = tmp_path / "hub"
    config = yaml.safe_load(api.kubeconfig.read_text())
    config["clusters"][0]["cluster"]["server"] = f"https://{HUB}"
    kubeconfig.write_text(yaml.safe_dump(config))
    with only_way_out({f"{HUB}:443": ("127.0.0.1", urlsplit(api.url).port or 443)}) as inside:
        listed = inside.run([UMBEL, "silo", "list", "--kubeconfig", kubeconfig], HTTPS_PROXY=URL)
        assert SILO in listed.stdout, listed.stderr
        operator = Operator(kubeconfig, tmp_path)
        operator.within = lambda words: inside.command(*words)
        operator.environment = {**without_proxies(), "HTTPS_PROXY": URL}
        operator.start()
        agent = _agent(api, inside, tmp_path)
        try:
            body = manifest(JOB, [SILO, "never-1", "never-2"])
            api.kubectl("apply", "-f", "-", input=json.dumps(body))
            until(lambda: condition(api, JOB, "Progressing"), "the operator's word on it", told=operator.log)
            until(lambda: _lease(api), "the agent's heartbeat", told=(tmp_path / "agent.log").read_text)
            api.kubectl("delete", "fj", JOB, "--timeout=60s")
        finally:
            operator.kill()
            agent.kill()
            agent.wait()
    assert set(inside.asked) == {f"{HUB}:443"}


def _agent(api: Api, inside: Inside, folder: Path) -> subprocess.Popen[bytes]:
    """Starts an agent with the kubeconfig of `umbel silo add`, which has the outer address."""
    token = api.kubectl("create", "token", "umbel-agent", "-n", f"umbel-silo-{SILO}").strip()
    hub = silo_access.kubeconfig(SILO, f"https://{HUB}", api.authority.read_text(), token)
    (folder / "silo").write_text(yaml.safe_dump(hub))
    process = {"python": "/usr/bin/python3"}
    (folder / "site.yaml").write_text(yaml.safe_dump({"silo": SILO, "process": process}))
    where: list[Any] = ["--site", folder / "site.yaml", "--hub", folder / "silo", "--state-dir", folder / "state"]
    command = inside.command(UMBEL, "agent", "run", *where, "--backend", "process")
    with (folder / "agent.log").open("wb") as log:
        return subprocess.Popen(command, stderr=log, env={**without_proxies(), "https_proxy": URL})


def _lease(api: Api) -> str:
    return api.kubectl("get", "lease", "umbel-agent", "-n", f"umbel-silo-{SILO}", "--ignore-not-found", "-o", "name")
