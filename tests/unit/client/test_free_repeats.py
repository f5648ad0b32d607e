"""What a client pays for a repeated task, and what a restarted device declines."""

import asyncio
import contextlib
import json
import threading
from pathlib import Path

import numpy as np
import pytest
from unit.rounds.play import job

import umbel
from umbel.client.connection.training_member import TrainingMember
from umbel.client.privacy.protection import Protection
from umbel.privacy.terms import JobTerms, PrivacyFile
from umbel.privacy.upload_note import UploadNote
from umbel.sdk.context import call_of
from umbel.server import messages
from umbel.wire import umbel_pb2 as pb

from .fakes import EAGER, Adding, FakeConnection, FakeServer, user_code

BUDGET = {"epsilon": 1, "delta": 1e-6, "clip": 1}
METRICS = [{"name": "accuracy", "min": 0, "max": 1}]
DP_SGD = job(privacy={"differentialPrivacy": {"unit": "Example", **BUDGET}}, metrics=METRICS)


class Claiming(Adding):
    """A mock of the torch adapter, which only claims to train by DP-SGD. The metrics get their real noise."""

    def check_dp_sgd(self, ctx):
        return "no DP-SGD"

    def fit(self, parameters, ctx):
        if call_of(ctx).dp_sgd:
            call_of(ctx).dp_sgd.noise_multiplier = 1.0
        return super().fit(parameters, ctx)

    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(4, {"accuracy": 0.5})


@pytest.fixture
def server() -> FakeServer:
    return FakeServer({"w": np.zeros(3, np.float32)})


@contextlib.asynccontextmanager
async def run_client(server: FakeServer, state: Path, the_job=DP_SGD):
    """Yields the session of a new client process."""
    async with run_member(server, state, the_job, Claiming()) as (_, session):
        yield session


@contextlib.asynccontextmanager
async def run_member(server: FakeServer, state: Path, the_job, app):
    server.welcome = lambda: messages.welcome(1, the_job, "uid", server.epoch, {}, (server.down, server.up), ())
    (state / "terms.json").write_text(PrivacyFile(JobTerms.of(the_job)).text)
    protection = Protection(state / "terms.json", "s0", state)
    member = TrainingMember(user_code(app, state), server.connect, EAGER, protection=protection)
    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        running = tasks.create_task(member.run())
        yield member, await server.joined()
        running.cancel()


def charged(state: Path) -> tuple[int, int]:
    counts = json.loads((state / "budget.json").read_text())
    return counts["trainings"], counts["evaluations"]


async def evaluate(server: FakeServer, session, round_: int = 1) -> dict[str, float]:
    session.say(server.task(round_, phase=pb.EVALUATE))
    report = await server.evaluations.get()
    assert (report.epoch, report.round, report.attempt, report.num_examples) == (server.epoch, round_, 1, 4)
    return dict(report.metrics)


async def restart_server(server: FakeServer, session):
    server.epoch += 1
    session.break_off()
    return await server.joined()


async def test_an_evaluation_is_sent_again_after_a_restart_of_the_client(server, tmp_path):
    async with run_client(server, tmp_path) as session:
        first = await evaluate(server, session)
    async with run_client(server, tmp_path) as session:
        assert await evaluate(server, session) == first
        assert charged(tmp_path) == (0, 1)
        await evaluate(server, session, round_=2)
        assert charged(tmp_path) == (0, 2)


@pytest.mark.parametrize("content", ["", "[]", '{"metrics": 1}'])
async def test_a_damaged_evaluation_is_made_and_paid_again(server, tmp_path, content):
    (tmp_path / "sent-evaluation.json").write_text(content)
    async with run_client(server, tmp_path) as session:
        await evaluate(server, session)
    assert charged(tmp_path) == (0, 1)


async def test_a_repeated_evaluation_keeps_the_training_of_the_next_round(server, tmp_path):
    async with run_client(server, tmp_path) as session:
        reports = []
        for _ in range(2):
            reports.append(await evaluate(server, session))
            session.say(server.task(2))
            await server.updates.get()
            session = await restart_server(server, session)
    assert reports[0] == reports[1]
    assert charged(tmp_path) == (1, 1)


async def test_a_restart_during_the_download_is_not_charged(server, tmp_path, monkeypatch):
    downloading = asyncio.Event()

    async def stall(*_):
        downloading.set()
        await asyncio.Event().wait()

    async with run_client(server, tmp_path) as session:
        monkeypatch.setattr(FakeConnection, "get_model", stall)
        session.say(server.task(1))
        await downloading.wait()
        monkeypatch.undo()
        session = await restart_server(server, session)
        for round_ in (1, 2):
            session.say(server.task(round_))
            await server.updates.get()
            assert charged(tmp_path) == (round_, 0)


@pytest.mark.parametrize(("mode", "is_answered"), [("Buffered", False), ("Buffered", True), ("Synchronous", False)])
async def test_a_device_declines_trainings_while_its_update_may_still_wait(server, tmp_path, mode, is_answered):
    privacy = {"differentialPrivacy": {"unit": "Member", **BUDGET}, "minCohort": 3, "allowSmallCohort": True}
    pool = job(0, pool={"name": "phones"}, rounds={"mode": mode, "updates": 3}, privacy=privacy)
    if not is_answered:
        server.answering.clear()
    async with run_client(server, tmp_path, pool) as session:
        session.say(server.task(1))
        await server.updates.get()
    async with run_client(server, tmp_path, pool) as session:
        await evaluate(server, session)
        may_wait = mode == "Buffered" and not is_answered
        for round_ in (2, 3) if may_wait else ():
            session.say(server.task(round_, oldest_round=1))
            assert (await session.heard()).decline.reason == pb.DECLINE_NOT_ELIGIBLE
            assert (await session.heard()).declare.num_examples  # which makes it eligible again
        session.say(server.task(4, oldest_round=2 if may_wait else 1))
        header, _ = await server.updates.get()
    assert header.round == 4


@pytest.mark.parametrize(("content", "declines"), [(b"uid 5", True), (b"other 5", False), (b"\xff", True)])
def test_only_a_note_of_another_job_is_ignored(tmp_path, content, declines):
    (tmp_path / "unanswered-upload").write_bytes(content)
    note = UploadNote(tmp_path, "uid")
    assert (note.may_count(5), note.may_count(0)) == (declines, False)


async def test_a_device_with_an_unreadable_note_trains_again_once_its_update_cannot_count(server, tmp_path):
    privacy = {"differentialPrivacy": {"unit": "Member", **BUDGET}, "minCohort": 3, "allowSmallCohort": True}
    pool = job(0, pool={"name": "phones"}, rounds={"mode": "Buffered", "updates": 3}, privacy=privacy)
    (tmp_path / "unanswered-upload").write_bytes(b"\xff")
    async with run_client(server, tmp_path, pool) as session:
        for round_ in (2, 3):
            session.say(server.task(round_, oldest_round=round_ - 1))
            assert (await session.heard()).decline.reason == pb.DECLINE_NOT_ELIGIBLE
            assert (await session.heard()).declare.num_examples
        session.say(server.task(4, oldest_round=3))
        header, _ = await server.updates.get()
    assert header.round == 4


class Interrupted(Claiming):
    """Its training does not end before its client has been told to leave."""

    def __init__(self):
        self.started = threading.Event()
        self.release = threading.Event()

    def fit(self, parameters, ctx):
        call_of(ctx).dp_sgd.noise_multiplier = 1.0
        for _ in ctx.steps([None] * 4):
            self.started.set()
            while not self.release.wait(0.001) and not ctx.should_stop:
                pass
        return umbel.Update(parameters)


@pytest.mark.parametrize(("earlier_trainings", "steps"), [(0, 4), (1, 1)], ids=["reserve left", "reserve spent"])
async def test_an_evicted_client_sends_its_paid_steps_if_a_repeat_would_cost_a_round(
    server, tmp_path, earlier_trainings, steps
):
    """The budget has two rounds and one repeat."""
    (tmp_path / "budget.json").write_text(json.dumps({"trainings": earlier_trainings, "evaluations": 0}))
    app = Interrupted()
    async with run_member(server, tmp_path, DP_SGD, app) as (member, session):
        session.say(server.task(1))
        assert await asyncio.to_thread(app.started.wait, 30)
        await member.leave(0.01 if steps == 4 else 30, cut_short=False)
        app.release.set()
        header, _ = await server.updates.get()
    assert header.steps_done == steps
