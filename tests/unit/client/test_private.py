"""Private parameters are never sent, survive restarts, and are the same at the start of every attempt of a round."""

import asyncio
from contextlib import asynccontextmanager

import numpy as np
import pytest
from safetensors.numpy import load_file

from umbel import Update
from umbel.wire import umbel_pb2 as pb

from .fakes import Adding, FakeServer, member

SECRET = np.array([123.456, -654.321], np.float32)


class WithHead(Adding):
    """Each training adds 1 to the head. ``seen`` has the heads that it started from."""

    def __init__(self):
        self.seen = []

    def initial(self, ctx):
        return {"w": np.zeros(3, np.float32), "head.w": SECRET}

    def fit(self, parameters, ctx):
        self.seen.append(parameters["head.w"].tolist())
        parameters["head.w"] += np.float32(1)
        return Update(parameters)


@pytest.fixture
def server():
    return FakeServer({"w": np.arange(3, dtype=np.float32)}, local=("head.*",))


@asynccontextmanager
async def process(app, server, state):
    """One life of a silo's process."""
    task = asyncio.ensure_future(member(app, server, state).run())
    try:
        async with asyncio.timeout(60):
            yield await server.joined(), task
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def train(server, session, round_, attempt=1):
    session.say(server.task(round_, attempt=attempt))
    return await server.updates.get()


async def test_at_the_first_start_they_come_from_initial(server, tmp_path):
    app = WithHead()
    async with process(app, server, tmp_path) as (session, _):
        await train(server, session, 1)
    assert app.seen == [SECRET.tolist()]


async def test_no_byte_of_them_is_sent(server, tmp_path):
    async with process(WithHead(), server, tmp_path) as (session, _):
        for round_ in (1, 2):
            header, update = await train(server, session, round_)
            assert set(update) == {"w"}
            assert header.length == 3 * 4
    for value in (*SECRET, *(SECRET + 1), *(SECRET + 2)):
        assert np.float32(value).tobytes() not in bytes(server.sent)
    assert b"head" not in bytes(server.sent)


async def test_they_are_kept_from_round_to_round_and_over_a_restart(server, tmp_path):
    app = WithHead()
    async with process(app, server, tmp_path) as (session, _):
        await train(server, session, 1)
    async with process(app, server, tmp_path) as (session, _):
        await train(server, session, 2)
    assert app.seen[1] == (SECRET + 1).tolist()


async def test_a_repeated_attempt_starts_where_the_first_one_did(server, tmp_path):
    app = WithHead()
    async with process(app, server, tmp_path) as (session, _):
        await train(server, session, 1)
        await train(server, session, 2)
        await train(server, session, 2, attempt=2)
    async with process(app, server, tmp_path) as (session, _):
        await train(server, session, 2, attempt=3)
        await train(server, session, 3)
    one, two = (SECRET + np.float32(1)).tolist(), (SECRET + np.float32(1) + np.float32(1)).tolist()
    assert app.seen == [SECRET.tolist(), one, one, two]  # only the new process has trained round 2 again


async def test_evaluation_uses_those_of_the_same_rounds_training(server, tmp_path):
    async with process(WithHead(), server, tmp_path) as (session, _):
        await train(server, session, 1)
        session.say(server.task(1, phase=pb.EVALUATE))
        report = await server.evaluations.get()
    assert report.metrics["sum"] == pytest.approx(3 + float((SECRET + 1).sum()))


async def test_the_final_model_contains_them(server, tmp_path):
    async with process(WithHead(), server, tmp_path) as (session, task):
        await train(server, session, 1)
        session.say(server.finished())
        while (await session.heard()).WhichOneof("kind") != "stored":
            pass
        session.end()
        await task
    final = load_file(tmp_path / "model.safetensors")
    np.testing.assert_array_equal(final["head.w"], SECRET + 1)
    np.testing.assert_array_equal(final["w"], [0, 1, 2])
