"""Requests that HTTP allows and libraries make: they get the answer of docs/reference/http.md."""

import asyncio
import contextlib
import http.client
import time
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import numpy as np
import pytest
import xxhash

from umbel.wire import frames, pki, tls
from umbel.wire import umbel_pb2 as pb
from umbel.wire.credentials import Credentials
from umbel.wire.http import upload as http_upload
from umbel.wire.registry import transport_for
from umbel.wire.transport import Limits

from .http_server import NAME, Server

HELLO = pb.ClientMessage(hello=pb.Hello(protocol_versions=[1])).SerializeToString()
MODEL = np.zeros(1000, np.uint8)


@contextlib.asynccontextmanager
async def served(folder: Path) -> AsyncIterator[tuple[str, Credentials]]:
    authority = pki.Authority.create(folder / "ca")
    own = authority.issue(folder / "server", pki.server_id("umbel.local", "default", "job"), [NAME])
    limits = Limits(1, "umbel.local", 600.0)
    server = Server("uid", frames.broadcast(0, MODEL))
    listener = await transport_for("https://").listen("https://127.0.0.1:0", server, own, limits)
    try:
        yield listener.address, authority.issue(folder / "silo", pki.silo_id("umbel.local", "silo-1"))
    finally:
        await listener.stop(0)


async def test_every_body_may_wait_for_100_continue(tmp_path: Path) -> None:
    """Some clients send the body of a request only after this answer."""
    async with served(tmp_path) as (url, silo):
        port = int(url.rpartition(":")[2])
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", port, ssl=tls.client_context(silo), server_hostname=NAME
        )
        head = f"PUT /v1/sessions/{'x' * 16} HTTP/1.1\r\nHost: {NAME}\r\nExpect: 100-continue\r\n"
        writer.write(f"{head}Content-Length: {len(HELLO)}\r\n\r\n".encode())
        try:
            async with asyncio.timeout(15):
                answer = await reader.readline()
        finally:
            writer.close()
        assert b" 100 " in answer, answer


@pytest.mark.parametrize("version", [1, 2])
async def test_head_is_answered_as_any_other_method(tmp_path: Path, version: int) -> None:
    async with served(tmp_path) as (url, silo):
        context = tls.client_context(silo)
        context.check_hostname = False
        async with httpx.AsyncClient(verify=context, http1=version == 1, http2=version == 2) as client:
            assert (await client.head(f"{url}/v1/models/uid/0")).status_code in (200, 501)


async def test_a_slow_client_hears_that_the_round_has_closed(tmp_path: Path) -> None:
    """It sends its whole update before it reads the answer, as most libraries do."""
    data = bytes(8 * 2**20)
    header = pb.UpdateHeader(job_uid="uid", length=len(data), offset=0)
    body = http_upload.encoded(header) + data + xxhash.xxh3_128(data).digest() + frames.PADDING

    def send(url: str, silo: Credentials) -> bytes:
        context = tls.client_context(silo)
        context.check_hostname = False
        connection = http.client.HTTPSConnection("127.0.0.1", int(url.rpartition(":")[2]), context=context)
        with contextlib.closing(connection):
            connection.putrequest("POST", "/v1/updates")
            connection.putheader("Content-Length", str(len(body)))
            connection.endheaders()
            for start in range(0, len(body), 2**18):  # 4 Mbit/s
                connection.send(body[start : start + 2**18])
                time.sleep(0.5)
            return connection.getresponse().read()

    async with served(tmp_path) as (url, silo):
        ack = await asyncio.to_thread(send, url, silo)
        assert pb.Ack.FromString(ack).code == pb.ROUND_CLOSED
