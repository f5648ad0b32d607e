"""A device that waits for a job, on the real transports: what the server tells it, and what a failure leaves."""

import asyncio
import gc
import weakref
from dataclasses import replace
from pathlib import Path

import pytest

from umbel.client.connection.device_retries import explain_certificate
from umbel.client.protocol.messages import hello
from umbel.wire import pki
from umbel.wire import umbel_pb2 as pb
from umbel.wire.registry import transport_for
from umbel.wire.transport import TransportError

from .deployment import JOB, NAMESPACE, PATIENCE, SERVER_NAME, Deployment, deployed
from .pool_job import NAME, fleet, job


async def ask(server: Deployment, pool: str, *features: str) -> pb.ServerMessage:
    credentials = replace(fleet(server, pool), device=NAME)
    connection = await transport_for(server.url).connect(server.url, credentials, SERVER_NAME)
    try:
        session = await connection.session()
        await session.send(hello(features))
        return await anext(aiter(session))
    finally:
        await connection.close()


async def test_only_a_member_gets_the_uid_and_only_a_joining_one_gets_more(scheme: str, tmp_path: Path) -> None:
    with deployed(tmp_path, job(scheme, restSeconds=600), scheme) as server:
        whole = (await ask(server, "phones")).welcome
        assert whole.rest_seconds == 600
        assert whole.job_uid
        assert (await ask(server, "phones", "job-uid-only")).welcome == pb.Welcome(job_uid=whole.job_uid)
        assert (await ask(server, "tablets", "job-uid-only")).refused.reason == pb.NOT_A_MEMBER


async def test_an_expired_server_certificate_is_recognized(scheme: str, tmp_path: Path) -> None:
    with deployed(tmp_path, job(scheme), scheme) as server:
        identity = pki.server_id("umbel.local", NAMESPACE, JOB)
        server.authority.issue(server.folder / "tls", identity, [SERVER_NAME], hours=-0.01)
        with pytest.raises(TransportError) as failed:
            await ask(server, "phones")
    assert "has expired, and this device's clock says" in (explain_certificate(str(failed.value)) or "")


async def test_a_failed_grpc_call_is_freed_so_that_its_channel_stops_dialing(tmp_path: Path) -> None:
    files = pki.Authority.create(tmp_path / "ca").issue(tmp_path / "tls", pki.pool_id("umbel.local", "phones"))
    freed = asyncio.Event()

    async def fail(url: str) -> None:
        connection = await transport_for(url).connect(url, replace(files, device=NAME), SERVER_NAME)
        session = await connection.session()
        weakref.finalize(session, freed.set)
        with pytest.raises(TransportError):
            await session.send(hello())
        await connection.close()

    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) as listener:
        gc.disable()  # as in an idle process
        try:
            await fail(f"grpcs://127.0.0.1:{listener.sockets[0].getsockname()[1]}")
            await asyncio.wait_for(freed.wait(), PATIENCE)
        finally:
            gc.enable()
