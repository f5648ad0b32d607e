"""Silos in a cluster whose only way out is a proxy that inspects TLS and allows one host name on port 443.

Both clusters enforce NetworkPolicies, so they are this module's own. No link is between them. HAProxy does what an
ingress controller would do with the chart's Ingress.
"""

import json
import os
import shutil
import signal
from base64 import b64decode
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest
import yaml
from charts.installed import SYSTEM, Installed, at_once
from clusters import running
from local_runs import run_locally
from safetensors.numpy import load_file
from tunnels import HOST, InspectingProxy
from umbel_cluster import images
from umbel_cluster.cluster import Cluster
from umbel_cluster.tools import installed

from .scrape import Scrape
from .two_clusters import Object

pytestmark = pytest.mark.cluster

WALLED = Path(__file__).with_name("walled")
SILOS = ("silo-1", "silo-2", "silo-3")
JOBS = {"by-grpc": ("grpc", 0.1), "by-http": ("http", 0.05)}  # the transport and the learning rate of each
GATE = "/tmp/gate"
PROXY_PORT = 3128
SCRAPED_FROM_DEFAULT = '--set-json=networkPolicy.metricsNamespaces={"kubernetes.io/metadata.name": "default"}'
INGRESS = """\
defaults
    mode http
    option forwardfor
    timeout connect 60s
    timeout client 60s
    timeout server 60s
listen ingress
    bind 127.0.0.1:443 ssl crt {certificate}
    server entrance {address}:{port}
"""
# Prints which of these get an answer: `tcp HOST PORT`, and `dns HOST PORT` for a question by UDP.
PROBE = r"""
import json, socket, sys
def answers(kind, host, port):
    with socket.socket(type=socket.SOCK_DGRAM if kind == "dns" else socket.SOCK_STREAM) as probe:
        probe.settimeout(5)
        try:
            probe.connect((host, port))
            if kind == "dns":
                probe.send(b"id\1\0\0\1\0\0\0\0\0\0\7cluster\5local\0\0\6\0\1")
                probe.recv(512)
        except OSError:
            return False
    return True
print(*(name for name, where in json.loads(sys.argv[1]).items() if answers(*where)), sep="\n")
"""


class Walled(NamedTuple):
    """``hub``: the installation. ``inside``: the cluster of the silos."""

    hub: Installed
    inside: Cluster
    proxy: InspectingProxy


@pytest.fixture(scope="module")
def walled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Walled]:
    folder, archives = tmp_path_factory.mktemp("walled"), (images.control(), images.example(WALLED))
    with running("hub") as outside, running("walled") as inside, ExitStack() as stack:
        inside.cut_off()
        for node in (outside, inside):
            node.enforce_policies()
            for archive in archives:
                node.import_image(archive)
        hub = Installed(outside, folder, dict.fromkeys(SILOS, inside))
        hub.install_hub(f"--set=entrance.url=https://{HOST}")
        authority = stack.enter_context(ingress(hub))
        proxy = InspectingProxy(folder, outside.forward("127.0.0.1", 443), authority)
        stack.enter_context(proxy.in_a_thread(inside.listen(PROXY_PORT)))
        values = f"--set=env.HTTPS_PROXY={proxy.environment['https_proxy']},site.pods.env.GATE={GATE}"
        options = dict.fromkeys(SILOS, (values, f"--set-file=outlet.authorities={proxy.ca_file}"))
        options[SILOS[0]] += (SCRAPED_FROM_DEFAULT,)
        at_once(lambda silo: hub.install_silo(silo, *options[silo]), SILOS)
        yield Walled(hub, inside, proxy)


@contextmanager
def ingress(hub: Installed) -> Iterator[str]:
    """Serves the chart's Ingress on the loopback of the hub's node. Yields the CA of its certificate."""
    (wanted,) = (found["spec"] for found in hub.items("ingress", "-n", SYSTEM))
    backend = wanted["rules"][0]["http"]["paths"][0]["backend"]["service"]
    service = named(hub.node, SYSTEM, "service", backend["name"])["spec"]
    (port,) = (each["port"] for each in service["ports"] if each["name"] == backend["port"]["name"])
    name = wanted["tls"][0]["secretName"]
    hub.until(lambda: f"Secret/{name}" in hub.names("secret", "-n", SYSTEM), "the certificate")
    data = named(hub.node, SYSTEM, "secret", name)["data"]
    certificate, settings = hub.folder / "ingress.pem", hub.folder / "ingress.cfg"
    certificate.write_bytes(b64decode(data["tls.crt"]) + b64decode(data["tls.key"]))
    settings.write_text(INGRESS.format(certificate=certificate, address=service["clusterIP"], port=port))
    with hub.node.popen([installed("haproxy"), "-db", "-f", str(settings)]) as haproxy:
        try:
            yield yaml.safe_load(hub.umbel("silo", "invite", "unused"))["authorities"]
        finally:
            haproxy.kill()


def named(node: Cluster, namespace: str, kind: str, name: str) -> Object:
    return dict(json.loads(node.kubectl("get", kind, name, "-n", namespace, "-o", "json")))


def pods(node: Cluster, namespace: str, selector: str) -> list[Object]:
    found = node.client.listed(f"/api/v1/namespaces/{namespace}/pods", selector)
    return [pod for pod in found if pod["status"]["phase"] == "Running"]


def test_helm_test_follows_the_route_and_finds_the_policies_enforced(walled: Walled) -> None:
    said = walled.hub.helm("test", "umbel-silo", "-n", SILOS[0], "--logs", on=walled.inside)
    assert "proxy: good\nouter TLS: good\nWebSocket: good\nidentity: good\nclock: good\n" in said
    assert "the hub: good" in said
    assert "NetworkPolicies: enforced" in said


def test_two_jobs_outlive_a_replica_and_have_the_bits_of_umbel_run(walled: Walled, tmp_path: Path) -> None:
    hub, inside, _ = walled
    for job in JOBS:
        hub.kubectl("apply", "-f", "-", input=json.dumps(manifest(job)))
    held = [(silo, at_the_gate(walled, silo, job)) for job in JOBS for silo in SILOS]
    assert {service["spec"]["type"] for service in hub.items("service", "-A")} == {"ClusterIP"}
    check_that_a_client_reaches_only_its_outlet(walled, *held[0])
    kill_a_replica_that_carries_clients(hub)
    for silo, pod in held:
        inside.kubectl("exec", pod, "-n", silo, "--", "touch", GATE)
    for job in JOBS:
        expected = by_umbel_run(job, tmp_path / job)
        hub.until(lambda job=job: ended(hub, job), f"the end of {job}")
        assert ended(hub, job) == "Complete", hub.condition(job, "Failed")
        assert hub.job(job)["status"]["privacy"]["secureAggregation"] == "Everyone"
        hub.umbel("model", "get", job, "-o", tmp_path / f"{job}.safetensors")
        assert bits(tmp_path / f"{job}.safetensors") == expected
    hub.until(lambda: finished(hub) == ["ModelKept"] * len(held), "the models in all silos")


def manifest(job: str) -> Object:
    transport, rate = JOBS[job]
    spec = {
        "app": {"image": images.reference(WALLED), "client": "held:app", "config": {"learningRate": rate}},
        "seed": 0,
        "rounds": {"total": 4, "timeoutSeconds": 900},
        "privacy": {"secureAggregation": "Everyone"},
        "server": {"transports": [transport], "checkpoint": {"size": "100Mi"}},
        "silos": [{"name": silo, "dataset": f"digits-{silo[-1]}-of-10"} for silo in SILOS],
    }
    return {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": job}, "spec": spec}


def at_the_gate(walled: Walled, silo: str, job: str) -> str:
    """Returns the name of the client's pod, once it is held in the middle of a round."""

    def held() -> list[str]:
        names = (pod["metadata"]["name"] for pod in pods(walled.inside, silo, f"umbel.dev/job={job}"))
        return [name for name in names if "at the gate" in walled.inside.kubectl("logs", name, "-n", silo)]

    return str(walled.hub.until(held, f"the client of {job} in {silo} at its gate")[0])


def check_that_a_client_reaches_only_its_outlet(walled: Walled, silo: str, client: str) -> None:
    """All the places answer a pod without a policy, so it is the policies that keep the client from them."""
    inside = walled.inside
    command = ["python", "-m", "http.server", "8443"]  # the port that the client may use at its outlet
    inside.kubectl("run", "bystander", f"--image={images.CONTROL}", "--command", "--", *command)
    (bystander,) = walled.hub.until(lambda: pods(inside, "default", "run=bystander"), "the bystander")
    (agent,) = pods(inside, silo, "app.kubernetes.io/name=umbel-agent")
    (unscraped,) = pods(inside, SILOS[-1], "app.kubernetes.io/name=umbel-agent")

    def service(namespace: str, name: str) -> str:
        return str(named(inside, namespace, "service", name)["spec"]["clusterIP"])

    elsewhere = {
        "another pod": ("tcp", bystander["status"]["podIP"], 8443),
        "the agent": ("tcp", agent["status"]["podIP"], 8080),
        "DNS": ("dns", service("kube-system", "kube-dns"), 53),
        "DNS by TCP": ("tcp", service("kube-system", "kube-dns"), 53),
        "the API server": ("tcp", service("default", "kubernetes"), 443),
        "the proxy": ("tcp", inside.node_ip, PROXY_PORT),
    }
    places = elsewhere | {
        "its outlet": ("tcp", service(silo, "umbel-silo-outlet"), 8443),
        "another silo's outlet": ("tcp", service(SILOS[-1], "umbel-silo-outlet"), 8443),
        "an agent without metricsNamespaces": ("tcp", unscraped["status"]["podIP"], 8080),
        "the hub's API server": ("tcp", walled.hub.node.node_ip, 6443),
    }

    def reached(namespace: str, pod: str, these: Object) -> set[str]:
        said = inside.kubectl("exec", pod, "-n", namespace, "--", "python", "-c", PROBE, json.dumps(these))
        return set(said.splitlines())

    walled.hub.until(lambda: reached("default", "bystander", elsewhere) == set(elsewhere), "the bystander's answers")
    assert reached("default", "bystander", places) == set(elsewhere)
    assert reached(silo, client, places) == {"its outlet"}


def kill_a_replica_that_carries_clients(hub: Installed) -> None:
    def carried(pod: str) -> float:
        metrics = hub.node.client.text(f"/api/v1/namespaces/{SYSTEM}/pods/{pod}:8080/proxy/metrics")
        return Scrape(metrics).value("fl_entrance_tunnels", target="server")

    replicas = [pod["metadata"]["name"] for pod in pods(hub.node, SYSTEM, "app.kubernetes.io/name=umbel-entrance")]
    assert len(replicas) == 2
    busiest = max(replicas, key=carried)
    assert carried(busiest)
    (process,) = hub.node.processes(SYSTEM, busiest)
    os.kill(process, signal.SIGKILL)
    hub.kubectl("delete", "pod", busiest, "-n", SYSTEM, "--wait=false")


def ended(hub: Installed, job: str) -> str | None:
    return next((end for end in ("Complete", "Failed") if hub.condition(job, end).get("status") == "True"), None)


def finished(hub: Installed) -> list[str]:
    reasons = "jsonpath={..conditions[?(@.type=='Finished')].reason}"
    return hub.kubectl("get", "fc", "-A", "-o", reasons).split()


def by_umbel_run(job: str, folder: Path) -> dict[str, bytes]:
    shutil.copytree(WALLED, folder)
    (folder / "job.yaml").write_text(yaml.safe_dump(manifest(job)))
    run_locally("run", folder, "--quiet", "-o", folder / "run")
    return bits(folder / "run/model.safetensors")


def bits(file: Path) -> dict[str, bytes]:
    return {name: tensor.tobytes() for name, tensor in load_file(file).items()}
