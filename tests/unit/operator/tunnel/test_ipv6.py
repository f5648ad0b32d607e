"""With the address that pods are given, 0.0.0.0, listeners and probes answer over both IPv6 and IPv4."""

import asyncio
import contextlib

import aiohttp
import pytest
from aiohttp import web
from needs import IPV6
from unit.operator.agent.tls_hello import client_hello
from unit.operator.tunnel.entrance import SERVER, serving
from unit.operator.tunnel.outlet_pods import pod

from umbel.server import endpoints
from umbel.wire import address
from umbel_operator.agent.decisions.routes import Routes, routes_of_pods
from umbel_operator.agent.outlet.forwarding import OutletServer
from umbel_operator.hub.entrance.main import accepting
from umbel_operator.service import health

AS_IN_A_POD = "0.0.0.0"

pytestmark = [IPV6, pytest.mark.parametrize("host", ["::1", "127.0.0.1"])]


async def get(host: str, port: int, path: str) -> str:
    async with aiohttp.request("GET", f"http://{address.join(host, port)}{path}") as response:
        return await response.text()


async def test_the_probes(host: str) -> None:
    async with contextlib.AsyncExitStack() as stack:
        of_control_plane = await health.serve(AS_IN_A_POD, 0, lambda: True, bytes)
        stack.push_async_callback(of_control_plane.cleanup)
        of_server = await endpoints.serve_plain(f"{AS_IN_A_POD}:0", bytes)
        stack.push_async_callback(of_server.stop)
        assert await get(host, of_control_plane.addresses[0][1], "/readyz") == "ok\n"
        assert await get(host, address.split(of_server.address)[1], "/healthz") == "ok\n"


async def test_a_pod_reaches_its_server_through_outlet_and_entrance(host: str) -> None:
    async def look() -> Routes:
        return routes_of_pods([pod("digits", host)])

    async with serving() as hub, contextlib.AsyncExitStack() as stack:
        runner = web.AppRunner(hub.service.application())
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        port = await stack.enter_async_context(accepting(runner, (AS_IN_A_POD, 0), None))
        hub.url = f"ws://{address.join(host, port)}"
        hub.give_job("a")
        outlet = OutletServer(look, 1)
        outlet.entrance = lambda: hub.admit("a")
        stack.push_async_callback(outlet.close)
        reader, writer = await asyncio.open_connection(host, await outlet.start(AS_IN_A_POD, 0))
        stack.callback(writer.close)
        writer.write(client_hello(SERVER))
        assert await reader.readexactly(len(SERVER)) == SERVER.encode()
