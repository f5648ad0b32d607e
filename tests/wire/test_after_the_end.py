"""Silos get the final model although they, or the server, are away when the job ends."""

import asyncio
import subprocess
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from umbel.wire import umbel_pb2 as pb

from .cohort import SILOS
from .deployment import PATIENCE, Deployment, _command, _ready, deployed, eventually, manifest
from .speaking import Member, dial, update_of, upload_frames

pytestmark = pytest.mark.process


async def finished(member: Member) -> pb.Finished:
    while (message := await member.hear()) is not None:
        if message.WhichOneof("kind") == "finished":
            return message.finished
    raise AssertionError("the stream ended instead of Finished")


async def train(server: Deployment) -> None:
    """Trains the job's only round. No silo confirms that it has stored the model."""
    async with AsyncExitStack() as stack:
        members = [Member(silo, dial(server.url, server.credentials(silo))) for silo in SILOS]
        for member in members:
            await stack.enter_async_context(member)
            await member.join(10)
        for member in members:
            task = await member.task()
            data = update_of(member.up, 1).tobytes()
            assert (await member.put(upload_frames(member.header(task), data))).code == pb.ACCEPTED
        assert (await finished(members[0])).outcome == "Complete"
        server.process.kill()
        server.process.wait()


@contextmanager
def again(server: Deployment) -> Iterator[Deployment]:
    """The same server, started once more."""
    with (server.folder / "second.log").open("wb") as log:
        process = subprocess.Popen(_command(server.folder, server.url.partition("://")[0]), stdout=log)
    try:
        yield replace(server, process=process, endpoints=_ready(process, server.folder))
    finally:
        process.kill()
        process.wait()


async def test_the_next_server_waits_for_the_silos(tmp_path: Path, scheme: str) -> None:
    rounds = {"total": 1, "updates": 4, "quorum": 3, "overSelection": 1.0, "timeoutSeconds": 300}
    with deployed(tmp_path, manifest(SILOS, rounds=rounds), scheme) as first:
        await train(first)
        (tmp_path / "endpoints.json").unlink()
        with again(first) as server:
            for silo in SILOS:
                async with Member(silo, dial(server.url, server.credentials(silo))) as member:
                    await member.join(10)
                    end = await finished(member)
                    assert end.has_model
                    assert len(await member.model(end.model_version)) == member.down.nbytes
                    await member.say(pb.ClientMessage(stored=pb.Stored()))
            assert await asyncio.to_thread(server.process.wait, PATIENCE) == 0


async def test_a_silo_that_is_away_at_the_end_gets_the_model(tmp_path: Path, scheme: str) -> None:
    rounds = {"total": 1, "updates": 4, "quorum": 4, "timeoutSeconds": 300}
    with deployed(tmp_path, manifest(SILOS, rounds=rounds), scheme) as server:
        away, *others = members = [Member(silo, dial(server.url, server.credentials(silo))) for silo in SILOS]

        async def deliver(member: Member) -> None:
            await member.put(upload_frames(member.header(await member.task()), update_of(member.up, 1).tobytes()))

        async with AsyncExitStack() as stack, AsyncExitStack() as early:
            for member in members:
                await (early if member is away else stack).enter_async_context(member)
                await member.join(10)
            await deliver(away)
            await early.aclose()
            await asyncio.gather(*map(deliver, others))
            for member in others:
                await finished(member)
                await member.say(pb.ClientMessage(stored=pb.Stored()))
        await eventually(lambda: not server.metrics()["fl_silos{state=connected}"], "the others to leave")
        async with Member(SILOS[0], dial(server.url, server.credentials(SILOS[0]))) as back:
            await back.join(10)
            assert len(await back.model((await finished(back)).model_version)) == back.down.nbytes
