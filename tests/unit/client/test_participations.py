"""A device keeps maxParticipations by itself, whatever tasks a server gives it."""

import asyncio
import contextlib
import errno
import json
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest

from umbel.client.connection.member import RefusedError
from umbel.client.connection.training_member import TrainingMember
from umbel.client.privacy.protection import Protection
from umbel.common import files
from umbel.privacy import participation_count
from umbel.privacy.participation_count import CountUnusable, ParticipationCount, TaskId
from umbel.wire import umbel_pb2 as pb

from .fakes import EAGER, Adding, FakeServer, FakeSession, user_code
from .gated_client import Gated, reached


@pytest.fixture
def server() -> FakeServer:
    return FakeServer({"w": np.zeros(3, np.float32)})


@contextlib.asynccontextmanager
async def run_device(server: FakeServer, state: Path, app=None):
    member = TrainingMember(
        user_code(app or Adding(), state), server.connect, EAGER, protection=Protection(state=state)
    )
    running = asyncio.create_task(member.run())
    try:
        async with asyncio.timeout(60):
            yield running
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def welcome(server: FakeServer, bound: int) -> FakeSession:
    session = await server.sessions.get()
    assert "counts-participations" in (await session.heard()).hello.features
    message = server.welcome()
    message.welcome.noise_json = json.dumps({"unit": "Member", "max_participations": bound})
    session.say(message)
    return session


async def join(server: FakeServer, *, bound: int, expected_left: int) -> FakeSession:
    session = await welcome(server, bound)
    assert (await session.heard()).declare.participations_left == expected_left
    return session


async def assert_declines(session: FakeSession, task: pb.ServerMessage, reason=pb.DECLINE_BUDGET_SPENT) -> None:
    session.say(task)
    assert (await session.heard()).decline.reason == reason


async def test_trainings_and_evaluations_share_a_count_that_outlives_the_process(server, tmp_path):
    async with run_device(server, tmp_path):
        (await join(server, bound=2, expected_left=2)).say(server.task(1))
        await server.updates.get()
    async with run_device(server, tmp_path):
        session = await join(server, bound=2, expected_left=1)
        session.say(server.task(1, phase=pb.EVALUATE))
        await server.evaluations.get()
        await assert_declines(session, server.task(2))
        await assert_declines(session, server.task(2, phase=pb.EVALUATE))
    assert server.updates.empty()
    assert server.evaluations.empty()


async def test_a_kept_update_counts_again_in_each_attempt_and_epoch(server, tmp_path):
    app = Gated()
    app.gate.set()
    async with run_device(server, tmp_path, app):
        session = await join(server, bound=2, expected_left=2)
        for attempt in (1, 2):
            session.say(server.task(1, attempt=attempt))
            await server.updates.get()
        server.epoch += 1
        session.break_off()
        await assert_declines(await join(server, bound=2, expected_left=0), server.task(1, attempt=2))
    assert app.fits == 1
    assert server.updates.empty()


async def test_a_task_is_counted_before_its_work_and_is_finished_after_an_outage(server, tmp_path):
    app = Gated()
    async with run_device(server, tmp_path, app):
        session = await join(server, bound=1, expected_left=1)
        session.say(server.task(1))
        await reached(app.started)
        assert json.loads((tmp_path / "participations.json").read_text()) == {"uid": 1}
        session.break_off()
        (await join(server, bound=1, expected_left=0)).say(server.task(1))
        app.gate.set()
        header, _ = await server.updates.get()
    assert header.round == 1


async def test_a_task_that_cannot_be_counted_is_declined(server, tmp_path, monkeypatch):
    full_disk = Mock(exists=files.exists, replace=Mock(side_effect=OSError(errno.ENOSPC, "No space left on device")))
    monkeypatch.setattr(participation_count, "files", full_disk)
    async with run_device(server, tmp_path):
        await assert_declines(await join(server, bound=1, expected_left=1), server.task(1), pb.DECLINE_ERROR)
    assert server.fetches == 0


@pytest.mark.parametrize("content", ["", "[]", '{"uid": -1}', '{"uid": "1"}'])
async def test_a_device_with_a_damaged_count_does_not_join(server, tmp_path, content):
    (tmp_path / "participations.json").write_text(content)
    async with run_device(server, tmp_path) as running:
        await welcome(server, bound=1)
        with pytest.raises(RefusedError, match=r"participations\.json: .* keep this device out of the job"):
            await running


def test_two_clients_cannot_share_a_count(tmp_path):
    with contextlib.closing(ParticipationCount(tmp_path, "job")), pytest.raises(CountUnusable, match="another client"):
        ParticipationCount(tmp_path, "job")


def test_each_job_has_its_own_count_and_a_task_is_repeated_freely_only_within_a_process(tmp_path):
    task = TaskId(epoch=1, phase=pb.TRAIN, round=1, attempt=1)
    for job, allowed in (("first", True), ("second", True), ("first", False)):
        with contextlib.closing(ParticipationCount(tmp_path, job)) as count:
            assert count.charge(task, bound=1) == allowed
            assert count.charge(task, bound=1) == allowed


@pytest.mark.parametrize("is_from_older_client", [False, True])
def test_a_lost_count_is_never_reset(tmp_path, is_from_older_client):
    if is_from_older_client:
        (tmp_path / "participations.json").write_text('{"job": 1}')
    with contextlib.closing(ParticipationCount(tmp_path, "job")) as count:
        count.charge(TaskId(epoch=1, phase=pb.TRAIN, round=1, attempt=1), bound=1)
    (tmp_path / "participations.json").unlink()
    with pytest.raises(CountUnusable, match="it is missing"):
        ParticipationCount(tmp_path, "job")
