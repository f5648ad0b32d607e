"""What `umbel join` prints of a job, against a server in memory."""

import asyncio
import logging
from pathlib import Path

import numpy as np
import pytest

import umbel
from umbel.cli import client_console
from umbel.client.channel.requests import ClientSetup
from umbel.client.privacy.protection import Protection
from umbel.client.reporting import progress
from umbel.job import load
from umbel.privacy.terms import JobTerms, PrivacyFile
from umbel.programs.preparing_member import PreparingMember
from umbel.wire import umbel_pb2 as pb

from .fakes import BROKEN, Adding, FakeServer
from .gated_client import ended, running


async def test_each_round_and_each_outage_gets_one_line(tmp_path: Path, capsys, caplog, monkeypatch) -> None:
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(progress.events, "handlers", [client_console.ProgressLines(Path("client.log"))])
    monkeypatch.setattr(client_console, "LONG_SECONDS", 0.0)
    server = FakeServer({"w": np.zeros(3, dtype=np.float32)})
    evaluated = pb.Committed(pooled_round=8, pooled={"loss": 0.25})
    async with running(Adding(), server, tmp_path) as client:
        session = await server.joined()
        for attempt in (1, 2):
            session.say(server.task(9, attempt=attempt, rounds=9, committed=evaluated))
            await server.updates.get()
            session.break_off()
            for _ in range(3):
                (await server.sessions.get()).end()
            session = await server.joined()
        finished = server.finished()
        finished.finished.committed.CopyFrom(evaluated)
        session.say(finished)
        await ended(client, session)
    printed = capsys.readouterr()
    assert printed.out.splitlines() == ["round 8/9   loss 0.25", "round 9/9"]
    assert "training in round 9: deadline in 1 h\n" in printed.err
    assert printed.err.count("cannot reach the run; reconnecting until it is back (see client.log)\n") == 2


@pytest.mark.parametrize("breaks", [False, True])
async def test_the_end_of_a_preparation_is_no_outage(breaks: bool, tmp_path: Path, capsys, caplog, monkeypatch) -> None:
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(progress.events, "handlers", [client_console.ProgressLines(Path("client.log"))])
    silos = ["a", "b", "c", {"name": "test", "dataset": "test", "role": "Evaluate"}]
    job = umbel.Job(
        client="app:app", silos=silos, data={"features": ["age"]}, prepare={"scaling": True}, results={"bySilo": True}
    )
    (tmp_path / "job.yaml").write_text(job.yaml())
    approved = PrivacyFile(JobTerms.of(load(tmp_path / "job.yaml")))
    server = FakeServer({"w": np.zeros(3, dtype=np.float32)})
    setup = ClientSetup("app:app", "test", str(tmp_path), "test")
    member = PreparingMember(setup, approved, server.connect, None, Protection())
    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        tasks.create_task(member.until_prepared())
        session = await server.sessions.get()
        welcome = server.welcome()
        welcome.welcome.program.SetInParent()
        session.say(welcome)
        assert [(await session.heard()).WhichOneof("kind") for _ in range(2)] == ["hello", "declare"]
        server.dial_faults.append(BROKEN)  # the server of the rounds does not listen yet
        if breaks:
            session.break_off()
        else:
            session.end()
        (await server.sessions.get()).say(server.welcome())
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith("cannot reach the run" if breaks else "waiting for the run to start its rounds")
    assert any(record.levelno >= logging.WARNING for record in caplog.records) == breaks


def test_the_line_of_an_evaluated_round_waits_for_its_metrics(capsys, caplog, monkeypatch) -> None:
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(progress.events, "handlers", [client_console.ProgressLines(Path("client.log"))])
    rounds = progress.RoundProgress()
    for number, phase in ((1, pb.TRAIN), (2, pb.TRAIN), (2, pb.EVALUATE), (3, pb.TRAIN)):
        rounds.note_task(pb.Task(round=number, phase=phase, rounds=4))
    released = pb.Committed(pooled_round=2, pooled={"loss": 0.5})
    rounds.note_task(pb.Task(round=4, phase=pb.TRAIN, rounds=4, committed=released))
    assert capsys.readouterr().out.splitlines() == ["round 1/4", "round 2/4   loss 0.5", "round 3/4"]
