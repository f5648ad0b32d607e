"""What a real server tells a device that waits for the next job, and one that joins."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from umbel.client.protocol.messages import hello
from umbel.wire import umbel_pb2 as pb
from umbel.wire.registry import transport_for

from .deployment import SERVER_NAME, Deployment, deployed
from .test_pools import NAME, fleet, job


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
