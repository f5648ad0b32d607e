"""Real listeners and clients in one process, around a played server: addresses, idle times and early answers."""

import asyncio
import base64
import contextlib
import socket
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest
import xxhash
from needs import IPV6

from umbel.client.protocol.messages import hello
from umbel.conformance.played_server import PlayedServer
from umbel.wire import frames, pki, tls
from umbel.wire import umbel_pb2 as pb
from umbel.wire.credentials import Credentials
from umbel.wire.grpc import connection as grpc_client
from umbel.wire.grpc import keepalive
from umbel.wire.http import connection as http_client
from umbel.wire.http import sessions, upload
from umbel.wire.registry import transport_for
from umbel.wire.transport import Connection, Limits, Refusal, TransportError

from .deployment import PATIENCE, SERVER_NAME
from .network.link import Link

UID = "team/job?1#%41 ä"
MODEL = np.random.default_rng(0).integers(0, 256, 100_000, np.uint8)


@dataclass
class Served:
    server: PlayedServer
    link: Link
    port: int
    silo: Credentials
    client: Connection
    own_port: int  # the listener's, without the link


@contextlib.asynccontextmanager
async def served(
    folder: Path, scheme: str = "https", dialled: str = "", host: str = "127.0.0.1"
) -> AsyncIterator[Served]:
    authority = pki.Authority.create(folder / "ca")
    own = authority.issue(folder / "server", pki.server_id("umbel.local", "default", "tiny"), [SERVER_NAME])
    silo = authority.issue(folder / "silo", pki.silo_id("umbel.local", "silo-1"))
    server, url = PlayedServer(UID, frames.broadcast(0, MODEL, 65536)), f"{scheme}://{host}:0"
    async with asyncio.timeout(PATIENCE), contextlib.AsyncExitStack() as stack:
        listener = await transport_for(url).listen(url, server, own, Limits(1, "umbel.local", 600.0))
        stack.push_async_callback(listener.stop, 0.01)
        stack.callback(server.close)
        own_port = int(listener.address.rpartition(":")[2])
        link = Link(own_port)
        port = await stack.enter_async_context(link.listening())
        url = f"{dialled or scheme}://127.0.0.1:{port}"
        client = await transport_for(url).connect(url, silo, SERVER_NAME)
        stack.push_async_callback(client.close)
        yield Served(server, link, port, silo, client, own_port)


async def test_any_uid_works_and_the_ipv6_wildcard_takes_ipv4(tmp_path: Path, scheme: str) -> None:
    async with served(tmp_path, scheme, host="[::]" if socket.has_dualstack_ipv6() else "127.0.0.1") as it:
        await it.client.get_model(pb.GetModelRequest(job_uid=UID), into := np.zeros_like(MODEL))
    assert np.array_equal(into, MODEL)


async def test_grpc_names_the_option_for_the_certificates_name(tmp_path: Path) -> None:
    async with served(tmp_path, "grpcs") as it, contextlib.AsyncExitStack() as stack:
        url = f"grpcs://127.0.0.1:{it.own_port}"
        client = await transport_for(url).connect(url, it.silo, "localhost")
        stack.push_async_callback(client.close)
        with pytest.raises(TransportError, match="--server-name"):
            await client.get_model(pb.GetModelRequest(job_uid=UID), np.zeros_like(MODEL))


@IPV6
async def test_the_ipv4_wildcard_takes_ipv6(tmp_path: Path, scheme: str) -> None:
    into = np.zeros_like(MODEL)
    async with served(tmp_path, scheme, host="0.0.0.0") as it, contextlib.AsyncExitStack() as stack:
        url = f"{scheme}://[::1]:{it.own_port}"
        client = await transport_for(url).connect(url, it.silo, SERVER_NAME)
        stack.push_async_callback(client.close)
        await client.get_model(pb.GetModelRequest(job_uid=UID), into)
    assert np.array_equal(into, MODEL)


async def test_the_rest_of_a_model_is_not_added_to_the_start_of_another(tmp_path: Path, scheme: str) -> None:
    request, into = pb.GetModelRequest(job_uid=UID, offset=90_000), np.zeros_like(MODEL)
    async with served(tmp_path, scheme) as it:
        with pytest.raises(TransportError, match=r"the downloaded model is corrupt|the model download is incomplete"):
            await it.client.get_model(request, into)
        await it.client.get_model(request, into)
    assert np.array_equal(into, MODEL)


async def test_a_scheme_that_does_not_fit_the_port_is_named(tmp_path: Path, scheme: str) -> None:
    async def greet(client: Connection) -> None:
        session = await client.session()
        await session.send(hello())
        await anext(aiter(session))

    wrong = "grpcs" if scheme == "https" else "https"
    async with served(tmp_path, scheme, wrong) as it:
        while True:  # as a client does: if gRPC writes to a call that has just ended, it does not say why
            with pytest.raises(TransportError) as raised:
                await greet(it.client)
            if wrong == "https" or not raised.value.retry:
                break
    assert f"use {scheme}:// instead of {wrong}://" in str(raised.value)


async def test_an_idle_grpc_client_may_ping(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """gRPC's server would close the connection at the third PING."""
    monkeypatch.setattr(keepalive, "ASK_MS", 2)
    monkeypatch.setattr(grpc_client, "TRANSFER_OPTIONS", [("grpc.keepalive_time_ms", 100)])
    async with served(tmp_path, "grpcs") as it:
        await it.client.get_model(pb.GetModelRequest(job_uid=UID), np.zeros_like(MODEL))
        moved = asyncio.Semaphore(0)
        it.link.moved = moved.release
        for _ in range(16):  # eight PINGs and their answers
            await moved.acquire()


async def test_a_session_outlives_the_connection_of_a_request(tmp_path: Path) -> None:
    async with served(tmp_path) as it:
        session = await it.client.session()
        await session.send(hello())
        played, heard = await it.server.sessions.get(), aiter(session)
        for number in range(1, 6):
            await it.link.cut()
            played.send(pb.ServerMessage(task=pb.Task(round=number)))
            assert (await anext(heard)).task.round == number


async def test_the_advised_wait_is_below_the_idle_time_of_balancers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions.ServerSessions, "silos", 100_000)
    async with served(tmp_path) as it:
        path = f"sessions/{'x' * 16}"
        async with (
            it.client.request("PUT", path, http_client.SHORT, hello()),
            it.client.request("GET", f"{path}/1?wait=0", http_client.SHORT) as response,
        ):
            assert 20 < int(response.headers["Umbel-Wait"]) < 50


async def test_a_transfer_keeps_a_session_alive(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "GONE_SECONDS", 0.01)
    server, open_sessions = PlayedServer(UID, frames.broadcast(0, MODEL)), sessions.ServerSessions()
    with open_sessions.transfer("busy"):
        for silo in ("busy", "idle"):
            open_sessions.begin((silo, "name"), lambda inbound: server.session("", inbound))
        while open_sessions.silos == 2:  # noqa: ASYNC110 - a timer ends it
            await asyncio.sleep(0.01)
        assert open_sessions.find(("busy", "name"))
    while open_sessions.silos:  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    with pytest.raises(Refusal):
        open_sessions.find(("busy", "name"))
    await open_sessions.close(0)


async def test_an_upload_whose_connection_alone_is_silent_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_client, "STALL_SECONDS", 0.2)
    async with served(tmp_path) as it:

        async def data() -> AsyncIterator[bytes]:
            await it.link.silent_connection()
            yield b"hello"

        with pytest.raises(TransportError, match="Timeout") as raised:
            await it.client.put_update(pb.UpdateHeader(job_uid=UID, length=5), data)
    assert raised.value.retry


@pytest.mark.parametrize(
    ("announced", "status", "fault"),
    [(1, 503, ""), (2, 100, ""), (3, 100, "the header does not match the announced header")],
)
async def test_only_the_body_of_a_wanted_update_is_asked_for(
    tmp_path: Path, announced: int, status: int, fault: str
) -> None:
    header = pb.UpdateHeader(job_uid=UID, round=2, length=5)
    body = upload.encoded(header) + b"hello" + xxhash.xxh3_128_digest(b"hello") + frames.PADDING
    header.round = announced
    async with served(tmp_path) as it:
        it.server.blocked_round = 1
        context = tls.client_context(it.silo)
        reader, writer = await asyncio.open_connection("127.0.0.1", it.port, ssl=context, server_hostname=SERVER_NAME)
        try:
            writer.write(b"POST /v1/updates HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\n")
            writer.write(b"Umbel-Update: %b\r\n" % base64.b64encode(header.SerializeToString()))
            writer.write(b"Content-Length: %d\r\n\r\n" % len(body))
            assert int((await reader.readline()).split()[1]) == status
            if status == 100:
                writer.write(body)
                update = await it.server.updates.get()
                assert (update.fault, update.whole) == (fault, not fault)
        finally:
            writer.transport.abort()
