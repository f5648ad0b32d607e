"""Silos whose only route out is a proxy that inspects TLS, allows one host name, and cuts connections.

Operator, entrance, agents, server and clients are real processes. No ingress is in between, and the test writes the
FederatedClients, because no pod can run here.
"""

import contextlib
import json
import os
import socket
import ssl
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

import pytest
import yaml
from agent.silos_with_agents import DIGITS, UMBEL, Agent, Federation, federation, process_site, slurm_site, until
from agent.through_entrance import (
    SILOS,
    Route,
    ask,
    join,
)
from cluster.two_clusters import unasked
from local_runs import run_locally
from safetensors.numpy import load_file
from tunnels import HOST
from umbel_cluster import charts
from umbel_cluster.api import Api
from umbel_cluster.ports import free_port
from umbel_slurm.processes import PATH
from umbel_slurm.site import Site

from umbel.wire import pki
from umbel_operator.api import names
from umbel_operator.hub.entrance import certificate

pytestmark = [pytest.mark.api, pytest.mark.process, pytest.mark.slurm]

WITHOUT_PODS = ("ServiceAccount", "Role", "RoleBinding", "Service", "ConfigMap", "Secret")
ROUNDS = 4
CUT_BYTES = 80_000  # more than a round takes, and less than the job


def move_to_the_entrance(job: Federation, route: Route, silo: str) -> dict[Path, bytes]:
    """Joins directly, begins the job, and joins again. Returns what the silo had stored before."""
    agent = join(job, silo, route.hub.invite(silo, f"--hub-url={route.hub.join_url}"), process_site(), {})
    job.await_condition(silo, "Ready", "Running")
    agent.end()
    files = ("privacy/agent.key", "audit/*.jsonl", "clients/*/state/umbel-state-id")
    stored = {(file := next(agent.state_dir.glob(pattern))): file.read_bytes() for pattern in files}
    route.hub.invite(silo)
    agent.environment = route.proxy.environment
    agent.start()
    return stored


def by_umbel_run(job: Federation) -> dict[str, bytes]:
    folder = job.folder / "local"
    folder.mkdir()
    for file in DIGITS.glob("*.py"):
        (folder / file.name).symlink_to(file)
    (folder / "job.yaml").write_text(yaml.safe_dump(job.manifest()))
    run_locally("run", folder, "--quiet", "-o", folder / "run")
    return bits(folder / "run/model.safetensors")


def bits(file: Path) -> dict[str, bytes]:
    return {name: tensor.tobytes() for name, tensor in load_file(file).items()}


def test_a_job_under_secure_aggregation_has_the_bits_of_umbel_run(
    api: Api, route: Route, cluster: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One silo runs processes, one has Slurm, and one has moved to the entrance."""
    spec = {"rounds": {"total": ROUNDS, "timeoutSeconds": 300}, "privacy": {"secureAggregation": "Everyone"}}
    monkeypatch.setattr(route.proxy, "cut_after", CUT_BYTES)
    with federation(api, tmp_path, SILOS, **spec) as job:
        join(job, SILOS[0], route.hub.invite(SILOS[0]), process_site(), route.proxy.environment)
        on_slurm = {**route.proxy.environment, **cluster.environment, "PATH": PATH}
        join(job, SILOS[1], route.hub.invite(SILOS[1]), slurm_site(relay={"listen": "127.0.0.1:0"}), on_slurm)
        stored = move_to_the_entrance(job, route, SILOS[2])

        def kept() -> bool:
            reasons = {job.condition(silo, "Finished").get("reason") for silo in SILOS}  # which signs certificates
            return reasons == {"ModelKept"}

        until(kept, "every silo has the model", lambda: "".join(map(Agent.log, job.agents.values())))
        models = [bits(agent.client_folder() / "state/model.safetensors") for agent in job.agents.values()]
        with urllib.request.urlopen(route.metrics, timeout=60) as answer:
            counts = dict(line.rsplit(" ", 1) for line in answer.read().decode().splitlines() if line[0] != "#")
        assert all(float(counts[f'fl_entrance_bytes_total{{target="{to}"}}']) for to in ("join", "api", "server"))
        assert float(counts['fl_entrance_bytes_total{target="server"}']) > len(SILOS) * CUT_BYTES
        assert route.proxy.cuts >= len(SILOS)
        assert [file.name for file, before in stored.items() if not file.read_bytes().startswith(before)] == []
    assert models == [by_umbel_run(job)] * len(SILOS)


def test_the_certificate_is_deleted_with_the_charts_service(api: Api, route: Route) -> None:
    secret = api.client.find(f"/api/v1/namespaces/umbel-system/secrets/{certificate.SECRET}")
    assert secret is not None
    ((kind, name),) = ((owner["kind"], owner["name"]) for owner in secret["metadata"]["ownerReferences"])
    made = charts.rendered(charts.HUB, f"--set=entrance.url=https://{HOST}", namespace="umbel-system")
    assert (kind, name) in {(obj["kind"], obj["metadata"]["name"]) for obj in made}


def test_a_pod_reaches_its_server_through_the_outlet_without_the_agent(api: Api, route: Route, tmp_path: Path) -> None:
    """Agent and outlet have the chart's site file and permissions. The test stands in for the client's pod."""
    silo, bundle = "walled-pods", route.hub.invite("walled-pods")
    site = {"policy": unasked("registry.example.org/acme/*"), "datasets": {"digits-1-of-3": {}}}
    values = f"--set-file=join.bundle={bundle}", f"--set-json=site={json.dumps(site)}"
    made = [obj for obj in charts.rendered(charts.SILO, *values, namespace=silo) if obj["kind"] in WITHOUT_PODS]
    api.kubectl("create", "namespace", silo)
    api.kubectl("apply", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": made}))
    (tmp_path / "site.yaml").write_text(next(obj for obj in made if obj["kind"] == "ConfigMap")["data"]["site.yaml"])
    port, secret, log = free_port(), "--hub-secret=umbel-agent-hub-renewed", tmp_path / "silo.log"
    environment = {**os.environ, **route.proxy.environment, "no_proxy": "127.0.0.1"}

    def start(account: str, *words: str) -> subprocess.Popen[bytes]:
        command = [str(UMBEL), "agent", *words, secret, f"--kubeconfig={api.kubeconfig_for(silo, account)}"]
        process = stack.enter_context(subprocess.Popen(command, stderr=output, env=environment))
        stack.callback(process.terminate)
        return process

    def pods() -> list[Any]:
        job.client(silo)  # signs its certificate
        return api.client.listed(f"/api/v1/namespaces/{silo}/pods", f"{names.SILO}={silo}")

    def reached() -> bool:
        context = ssl.create_default_context(cadata=job.authority.bundle.decode())
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 60) as plain:
            context.set_alpn_protocols(["h2"])
            context.wrap_socket(plain, server_hostname=pki.server_name(job.job, "default")).close()
            return True
        return False

    with (
        federation(api, tmp_path, [silo, *SILOS[1:]]) as job,
        log.open("ab") as output,
        contextlib.ExitStack() as stack,
    ):
        ask(job, silo)
        stack.callback(api.kubectl, "delete", "deployments", "--all", "-n", silo)
        stack.callback(job.delete, silo)
        start("umbel-outlet", "outlet", f"--silo={silo}", f"--listen=127.0.0.1:{port}", "--http=127.0.0.1:0")
        agent = start("umbel-agent", "run", f"--site={tmp_path / 'site.yaml'}", f"--join={bundle}")
        (pod,) = until(pods, "the client's pod", log.read_text)
        address = api.kubectl("get", "service", "umbel-outlet", "-n", silo, "-o=jsonpath={.spec.clusterIP}")
        assert f"grpcs://{address}:8443" in json.dumps(pod["spec"]["containers"])
        check = [UMBEL, "agent", "check", f"--site={tmp_path / 'site.yaml'}", secret, f"--namespace={silo}"]
        check.append(f"--kubeconfig={api.kubeconfig_for(silo, 'umbel-agent')}")
        said = subprocess.run(check, env=environment, text=True, stdout=subprocess.PIPE).stdout
        assert "the agent: good\nthe outlet: has no ready pod" in said
        assert "proxy: good\nouter TLS: good\nWebSocket: good\nidentity: good\nclock: good\n" in said
        agent.terminate()
        agent.wait()
        notes = "secret", "umbel-agent-hub-renewed-proxy", "-n", silo
        assert "in-use" in api.kubectl("get", *notes, "-o=jsonpath={.data}")
        api.kubectl("patch", *notes, "--type=merge", "-p", '{"data": null}')
        assert not reached(), "no pod has this address yet"
        status = json.dumps({"status": {"podIP": "127.0.0.1", "podIPs": [{"ip": "127.0.0.1"}]}})
        api.kubectl("patch", "pod", pod["metadata"]["name"], "-n", silo, "--subresource=status", "-p", status)
        until(reached, "the server answers", log.read_text)
        assert "in-use" in api.kubectl("get", *notes, "-o=jsonpath={.data}"), "the outlet may write there too"
