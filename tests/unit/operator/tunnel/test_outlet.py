"""The outlet: a client reaches its own job's server through it, and may connect to nothing else."""

import asyncio
import contextlib
import dataclasses
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from unit.operator.agent.silo import NAMESPACE, World, client, site_file
from unit.operator.agent.tls_hello import client_hello
from unit.operator.tunnel.entrance import LOCAL, SERVER, Hub, serving
from unit.operator.tunnel.outlet_pods import pod

from umbel.errors import CliError
from umbel_operator.agent.approval_page import sections
from umbel_operator.agent.backends import selection
from umbel_operator.agent.backends.kubernetes import manifests
from umbel_operator.agent.backends.kubernetes.pod_client import ClusterObjects
from umbel_operator.agent.decisions.policy import decide
from umbel_operator.agent.decisions.routes import RouteAddress, Routes, routes_of_pods
from umbel_operator.agent.outlet.forwarding import OutletServer

OTHER = "other.default.umbel.internal"
SERVICE = {"spec": {"clusterIP": "10.96.0.7", "ports": [{"port": 8443}], "selector": {"name": "outlet"}}}
TO_OUTLET = {"to": [{"podSelector": {"matchLabels": {"name": "outlet"}}}], "ports": [{"protocol": "TCP", "port": 8443}]}
DATABASE = {"cidr": "10.1.0.0/16", "ports": [5432]}
SERVERS = [{"cidr": "203.0.113.0/24", "ports": [8443, 30443]}, {"cidr": "2001:db8::/32"}]


@contextlib.asynccontextmanager
async def outlet(hub: Hub, table: Routes) -> AsyncIterator[tuple[OutletServer, int]]:
    async def look() -> Routes:
        return dict(table)

    server, silo = OutletServer(look, 8), hub.admit("a")
    server.entrance = lambda: silo
    try:
        yield server, await server.start(LOCAL, 0)
    finally:
        await server.close()


async def answer(port: int, name: str) -> bytes:
    """Returns the name of what answers a client that asks for this name; nothing if it is refused."""
    reader, writer = await asyncio.open_connection(LOCAL, port)
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        writer.write(hello := client_hello(name))
        writer.write_eof()
        return (await reader.read()).removesuffix(hello)
    return b""


async def test_a_pod_reaches_only_the_server_of_its_own_job() -> None:
    async with (
        serving() as hub,
        outlet(hub, routes_of_pods([pod("digits", LOCAL), pod("other", "10.0.0.9")])) as (_, at),
    ):
        hub.give_job("a")
        hub.give_job("a", OTHER)
        assert [await answer(at, name) for name in (SERVER, OTHER, "api", "join")] == [SERVER.encode(), b"", b"", b""]


async def test_a_server_that_is_called_like_the_api_is_not_reached() -> None:
    async with serving() as hub, outlet(hub, {"api": RouteAddress(LOCAL, hub.ports["api"])}) as (_, port):
        assert await answer(port, "api") == b""


async def test_a_client_that_tries_again_causes_one_line(caplog: pytest.LogCaptureFixture) -> None:
    async with serving() as hub, outlet(hub, routes_of_pods([pod("digits", LOCAL)])) as (_, port):
        assert [await answer(port, SERVER) for _ in range(3)] == [b""] * 3
    assert caplog.messages.count("a connection through the outlet ended early") == 1


async def test_a_connection_ends_with_its_pod_and_not_with_another() -> None:
    table = routes_of_pods([pod("digits", LOCAL)])
    async with serving() as hub, outlet(hub, table) as (server, port):
        hub.give_job("a")
        reader, writer = await asyncio.open_connection(LOCAL, port)
        with contextlib.closing(writer):
            writer.write(hello := client_hello(SERVER))
            await reader.readexactly(len(SERVER) + len(hello))
            table |= routes_of_pods([pod("digits", LOCAL), pod("digits", "10.0.0.9")])
            await server.look()
            writer.write(b"on")
            assert await reader.readexactly(2) == b"on"
            table.clear()
            await server.look()
            assert await reader.read() == b""


def test_an_address_belongs_to_the_newest_pod_that_has_not_ended() -> None:
    pods = [pod("digits", "10.0.0.1", 2), pod("other", "10.0.0.1", 1), pod("other", "10.0.0.1", 3, "Failed")]
    assert routes_of_pods(pods) == {SERVER: {"10.0.0.1"}}


# ---- the client's pod


class WithOutlet(World):
    service: dict[str, Any] | None = SERVICE

    def seen(self) -> ClusterObjects:
        return dataclasses.replace(super().seen(), outlet=manifests.Outlet.of(self.service))

    def begin(self) -> None:
        self.settle()
        self.sign()
        self.settle()


def test_a_client_may_connect_only_to_the_outlet(tmp_path: Path) -> None:
    proxy = {"HTTPS_PROXY": "http://proxy:3128", "NO_PROXY": ".local"}
    world = WithOutlet(tmp_path, site_file(network={"outlet": "outlet"}, pods={"env": proxy}))
    world.begin()
    assert world.one("NetworkPolicy")["spec"]["egress"] == [TO_OUTLET]
    (container,) = world.one("Deployment")["spec"]["template"]["spec"]["containers"]
    assert {"--server=grpcs://10.96.0.7:8443", f"--server-name={SERVER}"} <= set(container["args"])
    assert {"name": "no_proxy", "value": ".local,10.96.0.7"} in container["env"]
    world.change(server={"url": "grpcs://203.0.113.9:5432", "name": SERVER})
    assert world.plan().actions == (), "the hub's choice of an address changes nothing"


def test_without_its_outlet_no_client_starts_and_no_policy_widens(tmp_path: Path) -> None:
    world = WithOutlet(tmp_path, site_file(network={"outlet": "outlet"}))
    world.service = None
    world.begin()
    assert "Deployment" not in world.kinds()
    world.service = SERVICE
    world.settle()
    world.service = None
    world.settle()
    assert world.said("Ready") == ("False", "OutletMissing")
    world.change(desiredState="Suspended")
    world.settle()
    assert (world.replicas, world.one("NetworkPolicy")["spec"]["egress"]) == (0, [TO_OUTLET])


def test_added_destinations_keep_dns() -> None:
    site = site_file(network={"outlet": "outlet", "egress": [DATABASE]})
    policy = manifests.network_policy(client(), site, NAMESPACE, client().server, manifests.Outlet.of(SERVICE))
    dns, through, database = policy["spec"]["egress"]
    assert ({port["port"] for port in dns["ports"]}, through) == ({53, 5353}, TO_OUTLET)
    assert database["to"] == [{"ipBlock": {"cidr": "10.1.0.0/16"}}]


# ---- without an entrance


def with_servers(**parts: Any) -> Any:
    policy = site_file().policy.model_dump(by_alias=True, exclude_unset=True)
    return site_file(policy={**policy, "servers": SERVERS}, **parts)


@pytest.mark.parametrize(
    ("url", "allowed"),
    [
        ("grpcs://203.0.113.9:30443", True),
        ("grpcs://203.0.113.9", True),
        ("https://[2001:db8::1]:5432", True),
        ("https://203.0.113.9", False),
        ("grpcs://203.0.113.9:5432", False),
        ("grpcs://203.0.114.9:8443", False),
        ("grpcs://hub.example.org:8443", False),
    ],
)
def test_the_agent_refuses_other_servers(url: str, allowed: bool) -> None:
    decision = decide(client(server={"url": url, "name": SERVER}), with_servers(), {})
    assert decision.reason == ("PolicyAllows" if allowed else "ServerNotAllowed")
    assert "203" not in decision.message


def test_the_policy_allows_only_those_servers() -> None:
    site = with_servers(pods={"env": {"HTTPS_PROXY": "http://proxy:3128"}})
    assert manifests.network_policy(client(), site, NAMESPACE, client().server)["spec"]["egress"] == [
        {
            "to": [{"ipBlock": {"cidr": "203.0.113.0/24"}}],
            "ports": [{"protocol": "TCP", "port": 8443}, {"protocol": "TCP", "port": 30443}],
        },
        {"to": [{"ipBlock": {"cidr": "2001:db8::/32"}}]},
    ]


@pytest.mark.parametrize(
    ("site", "through_entrance", "words"),
    [
        (site_file(), True, "the wss:// bundle again, or set outlet.enabled=true"),
        (site_file(slurm={"python": "/p"}), True, "slurm.relay: is required"),
        (with_servers(network={"outlet": "outlet"}), True, "policy.servers: does not apply"),
        (site_file(network={"outlet": "outlet"}), False, "has not joined through the hub's entrance"),
    ],
)
async def test_a_site_file_for_the_other_way_is_refused(site: Any, through_entrance: bool, words: str) -> None:
    opened = selection.OpenBackend(None, None)
    with pytest.raises(CliError, match=words):
        await opened.outlet(site, entrance=through_entrance).__aenter__()


@pytest.mark.parametrize(
    ("site", "words", "opened"),
    [
        (site_file(process={"python": "/p"}), "can connect anywhere that its machine can", ""),
        (site_file(slurm={"python": "/p", "relay": {"listen": "10.0.0.1:0"}}), "can connect anywhere that", ""),
        (site_file(), "can connect anywhere on these ports: those of DNS, 8443, the one that the hub chooses", ""),
        (site_file(network={"outlet": "outlet"}), "and nowhere else, not even to DNS", ""),
        (site_file(network={"outlet": "outlet", "egress": [DATABASE]}), "also opens DNS", "10.1.0.0/16 port 5432"),
        (with_servers(), "(203.0.113.0/24 port 8443 or 30443, 2001:db8::/32), not even to DNS", ""),
    ],
)
def test_the_owners_page_says_where_the_code_can_connect(site: Any, words: str, opened: str) -> None:
    said = sections._network(site, site.datasets[client().dataset], installed=True)
    assert words in said.words
    assert "Not known" not in said.words
    assert said.given == opened
