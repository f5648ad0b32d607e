"""The entrance connects a caller only to its own targets, limits its connections, and ends them with its permission."""

import asyncio
import contextlib
import dataclasses
import random
import socket
from collections.abc import AsyncIterator
from types import SimpleNamespace

import aiohttp
import pytest
from unit.operator.tunnel.entrance import LOCAL, SERVER, Hub, serving

from umbel_operator.hub.entrance import service
from umbel_operator.hub.entrance.service import EntranceLimits
from umbel_operator.service import logs
from umbel_operator.tunnel import carry, protocol
from umbel_operator.tunnel.dial import Entrance, TunnelError, dial
from umbel_operator.tunnel.protocol import Challenge, TunnelRequest, TunnelVerdict


async def reached(entrance: Entrance, target: str) -> str:
    """Returns the name of what answers, or the hop that fails."""
    try:
        async with dial(entrance, target) as tunnel:
            return (await tunnel.socket.receive_bytes()).decode()
    except TunnelError as error:
        return f"no {error.hop}"


@contextlib.asynccontextmanager
async def challenged(hub: Hub, forwarded: str = "") -> AsyncIterator[tuple[aiohttp.ClientWebSocketResponse, Challenge]]:
    async with (
        aiohttp.ClientSession(headers={"X-Forwarded-For": forwarded}) as session,
        session.ws_connect(hub.url + protocol.PATH, protocols=[protocol.SUBPROTOCOL]) as websocket,
    ):
        yield websocket, protocol.read(Challenge, await websocket.receive_str())


async def refusal(hub: Hub, request: str | bytes, forwarded: str = "") -> str:
    async with challenged(hub, forwarded) as (websocket, _):
        await (websocket.send_str(request) if isinstance(request, str) else websocket.send_bytes(request))
        return protocol.read(TunnelVerdict, await websocket.receive_str()).refused


@contextlib.asynccontextmanager
async def connected(entrance: Entrance, target: str) -> AsyncIterator[carry.Streams]:
    """Yields a connection whose other end `carry` passes through a tunnel."""
    near, far = [await asyncio.open_connection(sock=end) for end in socket.socketpair()]
    async with dial(entrance, target) as tunnel:
        carrying = asyncio.create_task(carry.carry(tunnel.socket, far))
        carrying.add_done_callback(lambda _: far[1].transport.abort())
        try:
            assert await near[0].readexactly(len(target)) == target.encode()
            yield near
        finally:
            near[1].transport.abort()
            carrying.cancel()
            await asyncio.wait([carrying])


async def test_each_caller_reaches_only_its_own_targets() -> None:
    async with serving() as hub:
        member, other = hub.admit("a"), hub.admit("b")
        hub.give_job("a")
        callers = (member, other, hub.stranger, dataclasses.replace(other, silo="a"))
        targets = ("join", "api", SERVER, f"{LOCAL}:{hub.ports['api']}")
        assert [[await reached(caller, target) for target in targets] for caller in callers] == [
            ["join", "api", SERVER, "no target"],
            ["join", "api", "no target", "no target"],
            ["join", "no identity", "no identity", "no identity"],
            ["join", "no identity", "no identity", "no identity"],
        ]
        outcomes = {
            name: hub.count("requests_total", outcome=name) for name in ("Opened", "NotJoined", "UnknownTarget")
        }
        assert outcomes == {"Opened": 7, "NotJoined": 6, "UnknownTarget": 3}


async def test_a_signature_holds_for_one_challenge_and_one_target() -> None:
    async with serving() as hub:
        key = hub.admit("a").key
        assert key is not None
        async with challenged(hub) as (websocket, challenge):
            seen = protocol.signed(challenge, "api", "a", key).model_dump_json()
            await websocket.send_str(seen)
            assert protocol.read(TunnelVerdict, await websocket.receive_str()).refused == ""
        assert await refusal(hub, seen) == protocol.NOT_JOINED
        async with challenged(hub) as (websocket, challenge):
            await websocket.send_str(
                protocol.signed(challenge, "join", "a", key).model_dump_json().replace("join", "api")
            )
            assert protocol.read(TunnelVerdict, await websocket.receive_str()).refused == protocol.NOT_JOINED


async def test_malformed_requests_are_refused() -> None:
    async with serving() as hub:
        hub.admit("a")
        for text in ("", "[]", "{}", '{"target": 1}', "[" * 2000, '{"target": "join"}' + " " * 3000, b"bytes"):
            assert await refusal(hub, text) == protocol.MALFORMED
        assert await refusal(hub, '{"target": "api", "silo": "a", "signature": "xyz"}') == protocol.NOT_JOINED
        async with challenged(hub) as (websocket, _):
            await websocket.send_bytes(bytes(carry.MESSAGE_BYTES + 1))
            assert (await websocket.receive()).type is not aiohttp.WSMsgType.TEXT


async def test_the_log_names_a_few_refused_callers_in_a_minute(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logs, "LINES_PER_MINUTE", 2)
    async with serving(proxies=1) as hub:
        for now, caller in ((0, "a"), (1, "a"), (2, "b"), (59, "c"), (60, "a")):
            monkeypatch.setattr(logs, "time", SimpleNamespace(monotonic=lambda now=now: now))
            await refusal(hub, '{"target": "api"}', caller)
    logged = [vars(record)["fields"] for record in caplog.records if record.message == "a caller was refused"]
    assert logged == [{"reason": protocol.NOT_JOINED, "address": caller} for caller in "aba"]


@pytest.mark.parametrize("header", ["no colon", "Sec-WebSocket-Protocol: other"])
async def test_the_http_server_does_not_log_a_callers_words(caplog: pytest.LogCaptureFixture, header: str) -> None:
    upgrade = "Host: hub\r\nUpgrade: websocket\r\nConnection: upgrade"
    async with serving() as hub:
        reader, writer = await asyncio.open_connection(LOCAL, hub.port)
        with contextlib.closing(writer):
            writer.write(f"GET {protocol.PATH} HTTP/1.1\r\n{upgrade}\r\n{header}\r\n\r\n".encode())
            assert (await reader.readline()).split()[1] in (b"400", b"426")
    assert [record.name for record in caplog.records if record.name.startswith("aiohttp")] == []


async def test_bytes_arrive_whole_also_after_one_side_has_ended() -> None:
    data = random.Random(1).randbytes(3_000_000)
    async with serving() as hub, connected(hub.admit("a"), "api") as (reader, writer):
        assert hub.count("tunnels", target="api") == 1
        writer.write(data)
        writer.write_eof()
        assert await reader.read() == data
        assert hub.count("bytes_total", target="api") == 2 * len(data) + len("api")


async def test_a_reader_that_stalls_holds_up_the_sender() -> None:
    """The echo is not read. Loopback's own buffers take some tens of megabytes; nothing else may."""
    async with serving() as hub, connected(hub.admit("a"), "api") as (_, writer):
        sent = 0
        with contextlib.suppress(TimeoutError):
            while sent < 200:
                writer.write(bytes(1 << 20))
                await asyncio.wait_for(writer.drain(), 0.5)
                sent += 1
        assert sent < 200


async def test_an_idle_tunnel_has_traffic_and_a_silent_one_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(carry, "KEEP_ALIVE_SECONDS", 0.01)
    async with serving() as hub:
        async with dial(hub.admit("a"), "api") as tunnel:
            assert {await tunnel.socket.receive_bytes() for _ in range(5)} - {b"api"} == {b""}
        monkeypatch.setattr(carry, "SILENT_SECONDS", 0.05)
        async with dial(hub.admit("a"), "api") as tunnel:
            assert {message.data async for message in tunnel.socket} <= {b"api", b""}


@pytest.mark.parametrize("change", ["removed", "being removed", "invited again", "replaced", "job deleted"])
async def test_tunnels_end_with_their_permission(change: str) -> None:
    async with serving() as hub:
        silo, other = hub.admit("a"), hub.admit("b")
        hub.give_job("a")
        hub.give_job("b")
        async with connected(silo, SERVER) as ended, connected(other, SERVER) as kept:
            hub.admit("b", other.key)  # a watch lists everything again after a gap
            match change:
                case "removed":
                    hub.tell("Silo", "a", "a", gone=True)
                case "being removed":
                    hub.tell("Silo", "a", "a", metadata={"deletionTimestamp": "2030-01-01T00:00:00Z"})
                case "invited again":
                    hub.tell("Secret", "a", "umbel-join", data={})
                case "replaced":
                    hub.admit("a")
                case _:
                    hub.tell("FederatedClient", "a", SERVER, gone=True)
            assert await ended[0].read() == b""
            kept[1].write(b"on")
            assert await kept[0].readexactly(2) == b"on"
        assert await reached(silo, SERVER) == ("no target" if change == "job deleted" else "no identity")
        assert await reached(silo, "join") == "join", "where it learns what has happened"


async def test_a_silo_has_a_limit_of_connections_of_its_own() -> None:
    async with serving(EntranceLimits(silo_connections=1)) as hub:
        silo = hub.admit("a")
        async with dial(silo, "api"):
            with pytest.raises(TunnelError, match="too many open connections"):
                await dial(silo, "api").__aenter__()
            assert await reached(hub.admit("b"), "api") == "api"


async def test_strangers_are_counted_by_the_address_that_the_ingress_has_seen() -> None:
    join = TunnelRequest(target="join").model_dump_json()
    async with serving(EntranceLimits(stranger_per_minute=1), proxies=1) as hub:
        said = [await refusal(hub, join, told) for told in ("192.0.2.1", "192.0.2.7, 192.0.2.1", "192.0.2.2", "", "")]
        assert said == ["", protocol.THROTTLED, "", "", protocol.THROTTLED]
        assert await reached(hub.admit("a"), "join") == "join", "a silo at a stranger's address"
    async with serving(EntranceLimits(stranger_per_minute=1)) as hub:
        assert [await refusal(hub, join, told) for told in ("192.0.2.1", "192.0.2.2")] == ["", protocol.THROTTLED]


@pytest.mark.parametrize("limits", [EntranceLimits(silo_connections=1), EntranceLimits(silo_per_minute=1)])
async def test_clients_do_not_use_up_the_limits_of_their_agent(limits: EntranceLimits) -> None:
    async with serving(limits) as hub:
        silo = hub.admit("a")
        hub.give_job("a")
        async with dial(silo, SERVER):
            assert await reached(silo, SERVER) == "no WebSocket"
            assert await reached(silo, "api") == "api"


async def test_strangers_with_open_tunnels_do_not_keep_a_silo_out() -> None:
    async with serving(EntranceLimits(handshakes=1, strangers_connections=1)) as hub, dial(hub.stranger, "join"):
        assert await reached(hub.stranger, "join") == "no WebSocket"
        assert await reached(hub.admit("a"), "api") == "api"


@pytest.mark.parametrize(
    ("addresses", "ended"), [(["", "", ""], 0), (["192.0.2.1", "192.0.2.2", "192.0.2.2"], 1)], ids=["hidden", "seen"]
)
async def test_a_caller_that_says_nothing_makes_room_for_a_silo(addresses: list[str], ended: int) -> None:
    async with serving(EntranceLimits(handshakes=3), proxies=1) as hub, contextlib.AsyncExitStack() as stack:
        silent = [(await stack.enter_async_context(challenged(hub, address)))[0] for address in addresses]
        silo = hub.admit("a")
        assert [await reached(silo, "api") for _ in range(2)] == ["api", "api"]
        assert protocol.read(TunnelVerdict, await silent.pop(ended).receive_str()).refused == protocol.THROTTLED
        for websocket in silent:
            await websocket.send_str(TunnelRequest(target="join").model_dump_json())
            assert protocol.read(TunnelVerdict, await websocket.receive_str()).refused == ""


async def test_a_challenge_is_not_awaited_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "REQUEST_SECONDS", 0.01)
    async with serving() as hub, challenged(hub) as (websocket, _):
        assert protocol.read(TunnelVerdict, await websocket.receive_str()).refused == protocol.MALFORMED


@pytest.mark.parametrize(("first", "second"), [("192.0.2.1:7", "192.0.2.1:8"), ("[2001:db8::1]:7", "2001:db8::1")])
async def test_another_port_is_not_another_stranger(first: str, second: str) -> None:
    join = TunnelRequest(target="join").model_dump_json()
    async with serving(EntranceLimits(stranger_per_minute=1), proxies=1) as hub:
        assert [await refusal(hub, join, told) for told in (first, second)] == ["", protocol.THROTTLED]
