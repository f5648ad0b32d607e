"""The charts' roles grant exactly what operator and agents call. Without any one verb, a test here fails."""

import asyncio
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from commands import umbel
from umbel_cluster import charts
from umbel_cluster.api import Api
from umbel_cluster.ports import free_port
from umbel_cluster.rest import UMBEL as UMBEL_API

from umbel_operator.agent.join.credentials import HubCredentials, RenewedToken
from umbel_operator.api import names
from umbel_operator.kube import silo_access
from umbel_operator.kube.kubeconfig import kubeconfig

from . import rights
from .operator_process import UMBEL, Operator, clients, gateways, install, made, manifest, until
from .played import DEFAULT
from .rights import OPERATOR

pytestmark = pytest.mark.api

SILOS = ["rights-1", "rights-2", "rights-3", "rights-4"]
PINNED = "registry.local/umbel-digits@sha256:" + "0" * 64
SETS = "/apis/apps/v1/namespaces/default/statefulsets"
DEPLOYMENTS = "/apis/apps/v1/namespaces/umbel/deployments"
CLIENT_RESOURCES = (
    DEPLOYMENTS,
    "/apis/networking.k8s.io/v1/namespaces/umbel/networkpolicies",
    *(f"/api/v1/namespaces/umbel/{kind}" for kind in ("persistentvolumeclaims", "secrets")),
)
SITE = (f"--set=site.silo={SILOS[0]}", "--set=hub.existingSecret=any")


@pytest.fixture
def earlier_calls(api: Api) -> int:
    """How many calls the operators of other tests have made. One of those tests has some refused on purpose."""
    return len(list(api.calls(OPERATOR)))


@pytest.fixture
def operator(api: Api, tmp_path: Path, earlier_calls: int) -> Iterator[Operator]:
    """An operator with the permissions that the chart gives it."""
    gateways(api)
    install(api, SILOS)
    # Another test's operator has made it here with other rights.
    api.kubectl("delete", "lease", "-n", "umbel-system", "--all")
    join = f"127.0.0.1:{free_port()}"
    started = Operator(api.kubeconfig_for("umbel-system", "umbel-operator"), tmp_path, "--join", join)
    started.start()
    told = "/api/v1/namespaces/umbel-system/configmaps/umbel-join"  # may still hold an earlier operator's address
    until(lambda: join in str(api.client.find(told)), "joining told", told=started.log)
    yield started
    started.kill()


def test_the_operator_needs_exactly_its_permissions(
    api: Api, operator: Operator, earlier_calls: int, tmp_path: Path
) -> None:
    _joined(api, tmp_path)
    lives = _deleted_with_its_model, _behind_a_gateway, _lost_with_its_node, _after_a_job_of_the_same_name, _expired
    for life in (*lives, _continuing_a_missing_job):
        life(api)
    _unstamped_while_nobody_looked(api, operator)
    granted = {right for role in _roles(charts.HUB) for right in rights.granted(role["rules"])}
    calls = list(api.calls(OPERATOR))[earlier_calls:]
    used = rights.used(calls)
    assert not rights.refused(calls)
    assert rights.unused(granted, used) == []
    assert rights.too_wide(granted, used) == []


def test_an_agent_needs_exactly_its_permissions(api: Api, operator: Operator, tmp_path: Path) -> None:
    """The same API server is hub and silo."""
    api.kubectl("apply", "--server-side", "-f", "-", input=charts.account(charts.SILO, "umbel", *SITE))
    at_home, at_the_hub = (
        "system:serviceaccount:umbel:umbel-agent",
        "system:serviceaccount:umbel-silo-rights-1:umbel-agent",
    )
    site = {
        "silo": SILOS[0],
        "policy": {"images": ["*"]},
        "datasets": {"digits": {"volumeClaim": "scans"}},
        "retainState": False,
    }
    (tmp_path / "site.yaml").write_text(yaml.safe_dump(site))
    hub = api.kubeconfig_for("umbel-silo-rights-1", "umbel-agent")
    config = yaml.safe_load(hub.read_text())
    config["contexts"][0]["context"]["namespace"] = "umbel-silo-rights-1"
    hub.write_text(yaml.safe_dump(config))
    words = [
        "--site",
        tmp_path / "site.yaml",
        "--hub",
        hub,
        "--hub-secret",
        "umbel-agent-hub-renewed",
        "--namespace",
        "umbel",
    ]
    command = [UMBEL, "agent", "run", *words, "--kubeconfig", api.kubeconfig_for("umbel", "umbel-agent")]
    agent = subprocess.Popen(command, stderr=subprocess.DEVNULL)
    try:
        _apply(api, manifest("agents", SILOS, app={"image": PINNED, "client": "client:app"}))
        where = ["--site", tmp_path / "site.yaml", "--kubeconfig", api.kubeconfig, "--namespace", "umbel"]
        (name,) = until(lambda: _waiting(where), "a request")
        deployment = f"{DEPLOYMENTS}/{name}"
        left = lambda: [item for kind in CLIENT_RESOURCES for item in api.client.listed(kind, "umbel.dev/job=agents")]  # noqa: E731
        assert not left()
        umbel("agent", "approve", "agents", "--jobs=2", *where)
        until(lambda: api.client.find(deployment), "its Deployment")
        assert "1 of 2" in umbel("agent", "series", *where)
        umbel("agent", "deny", name, *where)
        until(lambda: not api.client.find(deployment), "its Deployment gone")
        umbel("agent", "approve", name, *where)
        until(lambda: api.client.find(deployment), "its Deployment again")
        api.kubectl("delete", "fj", "agents", "--wait=false")
        until(lambda: not left(), "nothing left")
        record = umbel("agent", "audit", *where)
        assert [word in record for word in ("approved by", "denied by", "entries, intact")] == [True] * 3
        asyncio.run(_renewed(hub))
    finally:
        agent.terminate()
        agent.wait(30)
    own = {right for role in _roles(charts.SILO, *SITE) for right in rights.granted(role["rules"])}
    # Only the agents' own tests use these two: labelling a volume whose state is retained, and storing a renewed token
    # in the silo, which happens after half of its lifetime.
    patched = {("", "persistentvolumeclaims", "patch", ""), ("", "secrets", "patch", "")}
    # No pod runs here. tests/monitoring/test_late_pod.py reads a client's log with these rights.
    log_read = ("", "pods/log", "get", "")
    # tests/api/test_snapshots.py ends the pod of a snapshot with this.
    snapshots = {("", "pods", "delete", "")}
    # tests/nodes/test_shared_claims.py has pods that share a claim.
    events = ("", "events", "list", "")
    for user, granted, elsewhere in (
        (at_home, own, {*patched, log_read, *snapshots, events}),
        (at_the_hub, set(rights.granted([*silo_access.RULES, silo_access.RENEWING])), set()),
    ):
        calls = list(api.calls(user))
        used = rights.used(calls)
        assert not rights.refused(calls)
        assert rights.unused(granted - elsewhere, used) == [], user
        assert rights.too_wide(granted, used) == [], user


async def _renewed(hub: Path) -> None:
    """A silo that was added by hand renews its token after half of its life, and the new token is valid."""
    tokens = RenewedToken(HubCredentials(hub))
    before = kubeconfig(hub)
    for _ in range(2):
        api = tokens.credentials.client()
        await tokens.renew(api, before.namespace)
        await api.close()
    assert kubeconfig(hub).token != before.token
    tokens.credentials.close()


# ---- scenarios


def _joined(api: Api, folder: Path) -> None:
    """A silo joins, and another agent uses the same token, which is reported in an Event."""
    bundle = folder / "bundle.yaml"
    words = ["rights-5", "-o", bundle, "--kubeconfig", api.kubeconfig]
    subprocess.run([UMBEL, "silo", "invite", *words], check=True, stdout=subprocess.DEVNULL)
    for agent, code in (("first", 0), ("second", 1)):
        command = [UMBEL, "agent", "join", bundle, "--state-dir", folder / agent]
        done = subprocess.run(command, capture_output=True, text=True)
        assert bool(done.returncode) == bool(code), done.stderr
    subprocess.run([UMBEL, "silo", "remove", "rights-5", "--kubeconfig", api.kubeconfig], check=True)


def _deleted_with_its_model(api: Api) -> None:
    _apply(api, manifest("gone", SILOS, model={"retain": False, "output": {"uri": "/tmp/model.safetensors"}}))
    until(lambda: _there(api, f"{SETS}/gone-server") and len(_clients(api, "gone")) == len(SILOS), "made")
    api.kubectl("patch", "fj", "gone", "--type=merge", "-p", json.dumps({"spec": {"silos": _listed(SILOS[:3])}}))
    until(lambda: _clients(api, "gone") == set(SILOS[:3]), "a silo taken out")
    api.kubectl("delete", "fj", "gone", "--timeout=60s")
    volumes = f"{DEFAULT}/persistentvolumeclaims"
    until(lambda: not api.client.listed(volumes, "umbel.dev/job=gone"), "its model deleted")


def _continuing_a_missing_job(api: Api) -> None:
    _apply(api, manifest("sequel", SILOS, continueFrom="missing"))
    until(lambda: "no volume with its model" in api.kubectl("get", "fj", "sequel", "-o", "wide"), "the volume lookup")
    api.kubectl("delete", "fj", "sequel", "--timeout=60s")


def _behind_a_gateway(api: Api) -> None:
    expose = {"type": "Gateway", "gatewayRef": {"name": "edge"}}
    _apply(api, manifest("edged", SILOS, server={"expose": expose}))
    until(lambda: api.kubectl("get", "tlsroutes", "-o", "name"), "its route")
    api.kubectl("delete", "fj", "edged", "--timeout=60s")


def _lost_with_its_node(api: Api) -> None:
    _apply(api, manifest("lost", SILOS, server={"expose": {"type": "NodePort"}}))
    until(lambda: _there(api, f"{DEFAULT}/pods/lost-server-0"), "its pod")
    node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "silent"}}
    _apply(api, node)
    past = "2026-01-01T00:00:00Z"
    ready = {"type": "Ready", "status": "Unknown", "reason": "NodeStatusUnknown", "message": ""}
    conditions = [{**ready, "lastTransitionTime": past, "lastHeartbeatTime": past}]
    body = json.dumps({"status": {"conditions": conditions}})
    api.kubectl("patch", "node", "silent", "--subresource=status", "--type=merge", "-p", body)
    pod = f"{DEFAULT}/pods/lost-server-0"
    uid = _uid(api, pod)
    target = {"apiVersion": "v1", "kind": "Node", "name": "silent"}
    binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "lost-server-0"}, "target": target}
    api.kubectl("create", "--raw", f"{pod}/binding", "-f", "-", input=json.dumps(binding))
    told = lambda: api.kubectl("describe", "fj", "lost")  # noqa: E731
    until(lambda: _uid(api, pod) != uid, "its pod deleted by force", told=told)
    api.kubectl("delete", "fj", "lost", "--timeout=60s")
    api.kubectl("delete", "node", "silent")


def _after_a_job_of_the_same_name(api: Api) -> None:
    """The earlier job has left a StatefulSet. It is deleted, because it selects other pods."""
    labels = {names.MANAGED_BY: "umbel", names.JOB: "later", names.JOB_NAMESPACE: "default", names.JOB_UID: "earlier"}
    template = {"metadata": {"labels": {"app": "earlier"}}, "spec": {"containers": [{"name": "any", "image": "x:y"}]}}
    spec = {"replicas": 0, "selector": {"matchLabels": {"app": "earlier"}}, "template": template}
    metadata = {"name": "later-server", "labels": labels}
    _apply(api, {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": spec})
    _apply(api, manifest("later", SILOS))
    own = f"{names.JOB}=later,{names.JOB_UID}!=earlier"
    until(lambda: api.client.listed(SETS, own), "its own StatefulSet")
    api.kubectl("delete", "fj", "later", "--timeout=60s")


def _unstamped_while_nobody_looked(api: Api, operator: Operator) -> None:
    """Objects without their digest are written again, each by its uid."""
    _apply(api, manifest("unstamped", SILOS))
    until(lambda: _there(api, f"{SETS}/unstamped-server"), "made")
    operator.kill()
    kinds, ours = "svc,cm,sa,secret,netpol,pvc", ("-l", "umbel.dev/job=unstamped")
    api.kubectl("annotate", kinds, *ours, f"{names.DIGEST}-")
    operator.start()

    def stamped() -> bool:
        found = [
            obj for obj in made(api, "unstamped").values() if obj["kind"] not in ("FederatedClient", "StatefulSet")
        ]
        return all(names.DIGEST in item["metadata"].get("annotations", {}) for item in found)

    until(stamped, "written again", told=operator.log)
    api.kubectl("delete", "fj", "unstamped", "--timeout=60s")


def _expired(api: Api) -> None:
    body = manifest(
        "expired", SILOS, ttlSecondsAfterFinished=1, app={"image": "x:y", "client": "a:b", "config": {"": 1}}
    )
    _apply(api, body)
    until(lambda: not _there(api, f"{UMBEL_API}/namespaces/default/federatedjobs/expired"), "deleted after its time")


# ---- pieces


def _waiting(where: list[Any]) -> list[str]:
    return [line.split()[0] for line in umbel("agent", "pending", *where).partition("\n\n")[0].splitlines()[1:]]


def _listed(silos: list[str]) -> list[dict[str, str]]:
    return [{"name": silo, "dataset": "digits"} for silo in silos]


def _apply(api: Api, body: dict[str, Any]) -> None:
    api.kubectl("apply", "-f", "-", input=json.dumps(body))


def _there(api: Api, path: str) -> bool:
    return api.client.find(path) is not None


def _uid(api: Api, path: str) -> str:
    return str((api.client.find(path) or {"metadata": {"uid": ""}})["metadata"]["uid"])


def _clients(api: Api, job: str) -> set[str]:
    return {item["spec"]["silo"] for item in clients(api, job)}


def _roles(chart: Path, *values: str) -> list[dict[str, Any]]:
    made = charts.rendered(chart, *values, "--show-only=templates/rbac.yaml")
    return [obj for obj in made if obj["kind"] in ("Role", "ClusterRole")]
