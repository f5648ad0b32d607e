"""The address that silos dial."""

from typing import Any

import pytest
from unit.operator.hub.world import World, started

from umbel_operator.api.conditions import timestamp
from umbel_operator.api.names import SERVER_ADDRESS
from umbel_operator.hub.manifests import server
from umbel_operator.hub.manifests.common import JobIdentity
from umbel_operator.hub.observed import Observed
from umbel_operator.hub.planning.endpoint import endpoint
from umbel_operator.hub.planning.nodes import addresses
from umbel_operator.hub.settings import HubSettings

from .exposed_jobs import job

GATEWAY: dict[str, Any] = {"type": "Gateway", "gatewayRef": {"name": "edge"}}
LISTENERS = [
    {"name": "web", "protocol": "HTTPS", "port": 443, "tls": {"mode": "Terminate"}},
    {"name": "tls", "protocol": "TLS", "port": 8443, "tls": {"mode": "Passthrough"}},
]


def found(
    expose: dict[str, Any],
    spec: dict[str, Any] | None = None,
    status: dict[str, Any] | None = None,
    **more: Any,
) -> tuple[str | None, str]:
    service = {"kind": "Service", "spec": spec or {}, "status": status or {}}
    more = {"route_version": "gateway.networking.k8s.io/v1", **more}
    return endpoint(job(**expose), Observed({("Service", "default", "digits-server"): service}, **more))


def balanced(*ingress: dict[str, str]) -> dict[str, Any]:
    return {"loadBalancer": {"ingress": list(ingress)}}


def test_silos_dial_the_first_transport() -> None:
    manifest = job()
    listening = manifest.spec.server.model_copy(update={"transports": ("http", "grpc")})
    manifest = manifest.model_copy(update={"spec": manifest.spec.model_copy(update={"server": listening})})
    service = {"kind": "Service", "spec": {"clusterIP": "10.96.3.4"}}
    observed = Observed({("Service", "default", "digits-server"): service})
    assert endpoint(manifest, observed) == ("https://10.96.3.4:8443", "")


@pytest.mark.parametrize("kind", ["ClusterIP", "NodePort", "LoadBalancer"])
def test_without_a_service_nothing_is_reported(kind: str) -> None:
    assert endpoint(job(type=kind), Observed()) == (None, "")


@pytest.mark.parametrize(
    ("address", "url"),
    [
        ("10.96.3.4", "grpcs://10.96.3.4:8443"),
        ("fd00::1", "grpcs://[fd00::1]:8443"),
        (None, None),
        ("None", None),
    ],
)
def test_a_cluster_ip(address: str | None, url: str | None) -> None:
    assert found({"type": "ClusterIP"}, {"clusterIP": address}) == (url, "" if url else "a cluster IP")


PORTS = {"ports": [{"name": "grpcs", "port": 8443, "nodePort": 30443}]}


@pytest.mark.parametrize(
    ("expose", "addresses", "url"),
    [
        ({}, ("192.0.2.7", "192.0.2.8"), "grpcs://192.0.2.7:30443"),
        ({}, ("2001:db8::7",), "grpcs://[2001:db8::7]:30443"),
        ({"host": "hub.example.org"}, (), "grpcs://hub.example.org:30443"),
        ({}, (), None),
    ],
)
def test_a_node_port(expose: dict[str, Any], addresses: tuple[str, ...], url: str | None) -> None:
    told = found({"type": "NodePort", **expose}, PORTS, addresses=addresses)
    assert told == (url, "" if url else "a node with an address")


def test_a_node_port_that_is_not_assigned_yet() -> None:
    assert found({"type": "NodePort"}, {"ports": [{"port": 8443}]}, addresses=("192.0.2.7",))[0] is None


@pytest.mark.parametrize(
    ("expose", "status", "url"),
    [
        ({}, balanced({"ip": "192.0.2.7"}), "grpcs://192.0.2.7:8443"),
        ({}, balanced({"ip": "2001:db8::7"}), "grpcs://[2001:db8::7]:8443"),
        ({}, balanced({"hostname": "lb.example.org"}), "grpcs://lb.example.org:8443"),
        ({"host": "hub.example.org"}, {}, "grpcs://hub.example.org:8443"),
        ({}, balanced(), None),
        ({}, {}, None),
    ],
)
def test_a_load_balancer(expose: dict[str, Any], status: dict[str, Any], url: str | None) -> None:
    told = found({"type": "LoadBalancer", **expose}, status=status)
    assert told == (url, "" if url else "the load balancer's address")


@pytest.mark.parametrize(
    ("expose", "gateway", "url"),
    [
        ({}, {"spec": {"listeners": LISTENERS}}, "grpcs://192.0.2.9:8443"),
        ({}, {"spec": {"listeners": LISTENERS[:1]}}, "grpcs://192.0.2.9:443"),
        ({"host": "hub.example.org"}, {"spec": {"listeners": LISTENERS}}, "grpcs://hub.example.org:8443"),
        (
            {"gatewayRef": {"name": "edge", "sectionName": "web"}},
            {"spec": {"listeners": LISTENERS}},
            "grpcs://192.0.2.9:443",
        ),
    ],
)
def test_a_gateway(expose: dict[str, Any], gateway: dict[str, Any], url: str) -> None:
    live = {**gateway, "status": {"addresses": [{"type": "IPAddress", "value": "192.0.2.9"}]}}
    assert found({**GATEWAY, **expose}, gateway=live) == (url, "")


def test_a_gateway_without_address_and_a_missing_one() -> None:
    gateways: list[Any] = [None, {}, {"status": {"addresses": []}}]
    for gateway in gateways:
        assert found(GATEWAY, gateway=gateway) == (None, "an address of Gateway edge")


def test_a_cluster_without_tls_routes() -> None:
    """Before release 1.5, the standard channel of the Gateway API had Gateways, but no TLSRoutes."""
    gateway = {"status": {"addresses": [{"value": "192.0.2.9"}]}}
    url, waiting = found(GATEWAY, gateway=gateway, route_version="")
    assert url is None
    assert "TLSRoute" in waiting
    assert not list(server.tls_routes(JobIdentity("digits", "default", "uid"), job(**GATEWAY), ""))


def node(ready: str, *addresses: str, since: float = 0.0) -> dict[str, Any]:
    condition = {"type": "Ready", "status": ready, "lastTransitionTime": timestamp(since)}
    listed = [{"type": "ExternalIP" if "203" in a else "InternalIP", "address": a} for a in addresses]
    return {"status": {"conditions": [condition], "addresses": listed}}


@pytest.mark.parametrize(
    ("nodes", "first"),
    [
        ([node("True", "192.0.2.7", "203.0.113.7"), node("True", "192.0.2.8")], "192.0.2.8"),
        ([node("True", "192.0.2.7"), node("Unknown", "192.0.2.8", since=900)], "192.0.2.8"),
        ([node("True", "192.0.2.7"), node("Unknown", "192.0.2.8", since=600)], "192.0.2.7"),
        ([node("True", "192.0.2.7", "203.0.113.7")], "203.0.113.7"),
    ],
)
def test_a_nodes_address_stays_as_long_as_the_node(nodes: list[dict[str, Any]], first: str) -> None:
    assert addresses(nodes, "grpcs://192.0.2.8:30443", 1000.0)[0] == first
    assert addresses(nodes, "", 1000.0)[0] in ("203.0.113.7", "192.0.2.7")


def test_clients_stay_with_their_balancers_address_while_it_is_there() -> None:
    """k3s, for one, lists the nodes at which its balancer listens; a node that joins may come first."""
    world = World(server={"expose": {"type": "LoadBalancer"}})
    world.balancer = "203.0.113.9"
    world.settle()
    world.serve()
    world.settle()
    (before,) = {client["spec"]["server"]["url"] for client in world.clients.values()}
    service = world.one("Service")
    service["status"]["loadBalancer"]["ingress"] = [{"ip": "203.0.113.5"}, {"ip": "203.0.113.9"}]
    world.settle()
    assert {client["spec"]["server"]["url"] for client in world.clients.values()} == {before}


def test_a_route_that_the_gateway_refuses_is_reported() -> None:
    world = started(server={"expose": {**GATEWAY, "host": "edge.example.org"}})
    world.keeps_little = True
    said = {"type": "Accepted", "status": "False", "reason": "NotAllowedByListeners", "message": "no"}
    world.one("TLSRoute")["status"] = {"parents": [{"conditions": [said]}]}
    world.settle()
    assert "accept TLSRoute digits-server (NotAllowedByListeners: no)" in world.condition("Progressing")["message"]
    said["status"] = "True"
    world.settle()
    assert world.said("Progressing") == ("True", "Training")


def test_clients_that_run_and_do_not_connect_point_to_the_address() -> None:
    world = started()
    world.serve("Gathering", message="0 members are connected")
    world.settle()
    assert "ClusterIP only silos in the hub's cluster can" in world.condition("Progressing")["message"]
    world.refusing = {"hospital-a", "hospital-b"}
    world.settle()
    assert "status.endpoint" not in world.condition("Progressing")["message"]


def test_a_hub_with_an_entrance_does_not_point_to_the_address(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("unit.operator.hub.world.SETTINGS", HubSettings(entrance="wss://hub.example.org"))
    world = started()
    world.serve("Gathering", message="0 members are connected")
    world.settle()
    assert world.condition("Progressing")["message"] == "0 members are connected"


def test_the_balancer_is_given_back_once_the_silos_have_the_model() -> None:
    world = started(server={"expose": {"type": "LoadBalancer", "host": "fl.example.org"}})
    world.serve("Complete", rounds=3)
    world.settle()
    assert world.one("Service")["spec"]["type"] == "LoadBalancer"
    world.ends()
    world.settle()
    assert world.one("Service")["spec"]["type"] == "ClusterIP"


def test_the_entrance_is_told_the_servers_own_address_whatever_the_author_exposes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def told(world: World) -> set[str | None]:
        return {client["metadata"].get("annotations", {}).get(SERVER_ADDRESS) for client in world.clients.values()}

    exposed = {"expose": {"type": "LoadBalancer", "host": "elsewhere.example.org"}}
    assert told(started(server=exposed)) == {None}
    monkeypatch.setattr("unit.operator.hub.world.SETTINGS", HubSettings(entrance="wss://hub.example.org"))
    world = started(server=exposed)
    assert told(world) == {f"{world.one('Service')['spec']['clusterIP']}:8443"}
