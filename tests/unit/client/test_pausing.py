"""When a client with policy.pauseAfterSeconds asks for a pause, and when it stays."""

import asyncio
import logging
from contextlib import asynccontextmanager

import numpy as np
import pytest

from umbel.client.connection import pause_timer
from umbel.client.connection.member import Paused
from umbel.client.connection.training_member import TrainingMember
from umbel.client.storage import checkpoints
from umbel.common.contracts.client_pause import PAUSE_VARIABLE
from umbel.wire import umbel_pb2 as pb

from .fakes import EAGER, Adding, FakeServer, user_code

LONG = 60.0
AGREED = pb.ServerMessage(refused=pb.Refused(reason=pb.PAUSED))


@pytest.fixture
def server():
    server = FakeServer({"w": np.zeros(3, np.float32)})
    server.features = ["pausing"]
    return server


@asynccontextmanager
async def joined(server, state, **options):
    member = TrainingMember(user_code(Adding(), state), server.connect, EAGER, **(options or {"pause_after": 0.01}))
    running = asyncio.ensure_future(member.run())
    try:
        async with asyncio.timeout(LONG):
            yield member, running, await server.joined()
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def until_logged(caplog, text):
    while text not in caplog.text:  # noqa: ASYNC110 - a log has no event
        await asyncio.sleep(0.001)


async def test_an_idle_client_asks_until_the_server_agrees(server, tmp_path):
    async with joined(server, tmp_path) as (_, running, session):
        assert [(await session.heard()).WhichOneof("kind") for _ in range(2)] == ["pause", "pause"]
        assert not running.done()
        session.say(AGREED)
        with pytest.raises(Paused):
            await running


async def test_a_client_keeps_an_update_that_the_server_may_want_again(server, tmp_path):
    async with joined(server, tmp_path) as (member, _, session):
        server.answering.clear()
        session.say(server.task(1))
        await server.updates.get()
        assert member._tasks.keeps_work, "the server has not answered"
        session.say(pb.ServerMessage(cancel=pb.Cancel(round=1, attempt=1, phase=pb.TRAIN, repeats=True)))
        server.answering.set()
        await member._tasks.until_idle()
        assert member._tasks.keeps_work, "the round is tried again"
        session.say(server.task(1, attempt=2))
        await server.updates.get()
        await member._tasks.until_idle()
        assert not member._tasks.keeps_work


async def test_a_client_that_keeps_an_update_stays_and_says_why(server, tmp_path, caplog):
    server.features = ["pausing", "pausing-if-stalled"]
    with caplog.at_level(logging.WARNING, "umbel.client"):
        async with joined(server, tmp_path) as (_, _, session):
            server.answering.clear()
            session.say(server.task(1))
            await server.updates.get()
            while not session.silent:  # its requests from before the task
                await session.heard()
            session.say(pb.ServerMessage(cancel=pb.Cancel(round=1, attempt=1, phase=pb.TRAIN, repeats=True)))
            server.answering.set()
            assert (await session.heard()).pause.if_stalled
    assert "does not pause, because it keeps an update" in caplog.text


async def test_a_client_in_a_batch_job_asks_to_pause_if_the_job_is_stalled(server, tmp_path, monkeypatch):
    monkeypatch.setattr(pause_timer, "STALL_CHECK_SECONDS", 0.01)
    server.features = ["pausing-if-stalled"]
    async with joined(server, tmp_path, in_batch_job=True) as (_, _, session):
        assert (await session.heard()).pause.if_stalled


async def test_without_an_offer_the_client_stays_and_says_why_once(server, tmp_path, caplog):
    server.features = []
    with caplog.at_level(logging.WARNING, "umbel.client"):
        async with joined(server, tmp_path) as (_, _, session):
            await until_logged(caplog, "does not pause, because the server does not offer it")
            session.say(server.task(1))
            await server.updates.get()
            session.say(server.finished())
            assert (await session.heard()).WhichOneof("kind") == "stored"
    assert caplog.text.count("does not pause") == 1


def test_a_script_may_pause_once_a_restart_no_longer_repeats_its_epoch(tmp_path, monkeypatch):
    monkeypatch.setenv(PAUSE_VARIABLE, "1")
    for repeats in (True, False):
        checkpoints.note_repeats_epoch(tmp_path, repeats=repeats)
        assert checkpoints.repeats_epoch(tmp_path) is repeats


async def test_a_script_stays_if_a_restart_would_repeat_its_epoch(server, tmp_path, caplog, monkeypatch):
    monkeypatch.setenv(PAUSE_VARIABLE, "1")
    checkpoints.note_repeats_epoch(tmp_path, repeats=True)
    with caplog.at_level(logging.WARNING, "umbel.client"):
        async with joined(server, tmp_path) as (_, _, session):
            await until_logged(caplog, "a restart would repeat the script's epoch")
            assert session.silent
