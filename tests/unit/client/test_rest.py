"""A device that was sent away stays away, also if it is started again."""

import asyncio
import logging
from pathlib import Path

import numpy as np
import pytest

from umbel.client.connection.training_member import TrainingMember
from umbel.client.eligibility.rest import Rest
from umbel.wire import umbel_pb2 as pb

from .fakes import EAGER, Adding, FakeServer, user_code


@pytest.mark.parametrize(("server", "now", "left"), [("a", 1100, 500), ("a", 2000, 0), ("a", 0, 600), ("b", 1100, 0)])
def test_what_is_left_of_a_rest(tmp_path: Path, server: str, now: float, left: float) -> None:
    Rest(tmp_path, "a", lambda: 1000).begin(600)
    assert Rest(tmp_path, server, lambda: now).seconds_left() == left


@pytest.mark.parametrize("content", ["", "[]", "{}", '{"seconds": "x"}'])
def test_a_damaged_file_means_no_rest(tmp_path: Path, content: str) -> None:
    (tmp_path / "rest.json").write_text(content)
    assert Rest(tmp_path, "a").seconds_left() == 0


async def test_a_clock_that_stays_behind_repeats_the_rest_only_once(tmp_path: Path) -> None:
    Rest(tmp_path, "a", lambda: 1000).begin(0.01)
    rest = Rest(tmp_path, "a", lambda: 0)
    assert rest.seconds_left()
    await rest.wait()
    assert rest.seconds_left() == 0


async def test_a_restart_does_not_end_it(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    server = FakeServer({"w": np.zeros(3, np.float32)})
    for now in (0, 100):
        rest = Rest(tmp_path, "a", lambda now=now: now)
        running = asyncio.create_task(
            TrainingMember(user_code(Adding(), tmp_path), server.connect, EAGER, rest=rest).run()
        )
        if not now:
            (await server.sessions.get()).say(pb.ServerMessage(refused=pb.Refused(reason=pb.COME_BACK, seconds=600)))
        while f"back in {600 - now} s" not in caplog.text and server.sessions.empty():  # noqa: ASYNC110 - a log
            await asyncio.sleep(0.01)
        running.cancel()
        await asyncio.wait([running])
        assert server.sessions.empty()
