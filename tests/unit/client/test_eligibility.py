"""Sessions of a silo that may not be eligible: tasks are declined before they begin, or ended during the work."""

import asyncio
import logging
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import numpy as np
import pytest

from umbel import Update
from umbel.client.eligibility.guard import EligibilityGuard
from umbel.client.protocol.running_task import RunningTask
from umbel.client.reporting import notices
from umbel.wire import umbel_pb2 as pb

from .eligibility_rules import WHY, Rules, Working
from .fakes import EAGER, Adding, FakeServer, FakeSession, member


class Deaf(Working):
    """Ignores that it has to stop."""

    def _work(self, ctx) -> None:
        self.calls += 1
        self.started.set()
        assert self.gate.wait(60)


async def reached(event: threading.Event) -> None:
    assert await asyncio.to_thread(event.wait, 60)


@pytest.fixture
def server() -> FakeServer:
    return FakeServer({"w": np.arange(3, dtype=np.float32)})


@pytest.fixture
def rules() -> Rules:
    return Rules()


@asynccontextmanager
async def joined(
    app: Adding, server: FakeServer, state: Path, rules: Rules, *, partial: bool = True
) -> AsyncIterator[FakeSession]:
    guard = EligibilityGuard(rules, partial=partial, every=0.001)
    task = asyncio.ensure_future(member(app, server, state, EAGER, guard).run())
    try:
        async with asyncio.timeout(60):
            yield await server.joined()
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def declined(session: FakeSession, phase: int = pb.TRAIN, round_: int = 1) -> None:
    message = await session.heard()
    assert message.WhichOneof("kind") == "decline", message
    it = message.decline
    assert (it.round, it.attempt, it.phase, it.reason) == (round_, 1, phase, pb.DECLINE_NOT_ELIGIBLE)


# ---- before a task


@pytest.mark.parametrize("phase", [pb.TRAIN, pb.EVALUATE])
async def test_a_task_is_declined_without_a_call_or_a_fetch(server, rules, tmp_path, caplog, phase):
    caplog.set_level(logging.INFO, logger="umbel.client")
    app = Working()
    rules.reason = WHY
    async with joined(app, server, tmp_path, rules) as session:
        session.say(server.task(1, phase=phase))
        await declined(session, phase)
    assert (app.calls, server.fetches) == (0, 0)
    assert WHY in caplog.text
    assert [WHY in notice.text for notice in notices.read(tmp_path)[0]] == [True]


async def test_the_text_of_the_reason_never_leaves_the_silo(server, rules, tmp_path):
    rules.reason = WHY
    async with joined(Working(), server, tmp_path, rules) as session:
        session.say(server.task(1))
        await declined(session)
    assert WHY.encode() not in server.sent


async def test_an_eligible_silo_trains(server, rules, tmp_path):
    async with joined(Adding(), server, tmp_path, rules) as session:
        session.say(server.task(1))
        header, _ = await server.updates.get()
    assert (header.steps_done, header.steps_planned) == (2, 2)
    assert rules.asked >= 1


async def test_a_silo_that_becomes_eligible_declares_again_and_trains(server, rules, tmp_path):
    rules.reason = WHY
    async with joined(Adding(), server, tmp_path, rules) as session:
        session.say(server.task(1))
        await declined(session)
        asked = rules.asked
        while rules.asked < asked + 3:  # noqa: ASYNC110 - asked in a thread
            await asyncio.sleep(0)
        assert session.silent
        rules.reason = None
        assert (await session.heard()).declare.num_examples == 5
        session.say(server.task(2))
        assert (await server.updates.get())[0].round == 2


async def test_a_silo_that_declines_several_tasks_declares_once(server, rules, tmp_path):
    rules.reason = WHY
    async with joined(Adding(), server, tmp_path, rules) as session:
        for round_ in (1, 2, 3):
            session.say(server.task(round_))
            await declined(session, round_=round_)
        rules.reason = None
        assert (await session.heard()).WhichOneof("kind") == "declare"
        session.say(server.task(4))
        assert (await server.updates.get())[0].round == 4
        assert session.silent


async def test_the_final_model_is_stored_by_a_silo_that_is_not_eligible(server, rules, tmp_path):
    rules.reason = WHY
    async with joined(Adding(), server, tmp_path, rules) as session:
        session.say(server.finished())
        assert (await session.heard()).WhichOneof("kind") == "stored"
    assert (tmp_path / "model.safetensors").exists()


# ---- in the middle of a round


async def test_finished_steps_are_sent_when_a_silo_stops_being_eligible(server, rules, tmp_path, caplog):
    app = Working()
    async with joined(app, server, tmp_path, rules) as session:
        session.say(server.task(1))
        await reached(app.started)
        rules.reason = WHY
        header, update = await server.updates.get()
        session.say(server.task(2))
        await declined(session, round_=2)
    assert (header.steps_done, header.steps_planned) == (1, 4)
    np.testing.assert_array_equal(update["w"], [1, 1, 1])
    assert f"no longer eligible: {WHY}; sending the completed work" in caplog.text


async def test_the_site_can_choose_to_decline_instead(server, rules, tmp_path, caplog):
    app = Working()
    async with joined(app, server, tmp_path, rules, partial=False) as session:
        session.say(server.task(1))
        await reached(app.started)
        rules.reason = WHY
        await declined(session)
        await reached(app.ended)
    assert server.updates.empty()
    assert f"no longer eligible: {WHY}; the task is declined" in caplog.text


async def test_a_job_that_takes_no_partial_updates_gets_none(server, rules, tmp_path):
    app = Working()
    async with joined(app, server, tmp_path, rules) as session:
        session.say(server.task(1, accepts_partial=False))
        await reached(app.started)
        rules.reason = WHY
        await declined(session)
        await reached(app.ended)
    assert server.updates.empty()


async def test_an_evaluation_is_declined(server, rules, tmp_path):
    app = Working()
    async with joined(app, server, tmp_path, rules) as session:
        session.say(server.task(1, phase=pb.EVALUATE))
        await reached(app.started)
        rules.reason = WHY
        await declined(session, pb.EVALUATE)
    assert server.evaluations.empty()


async def test_the_decline_does_not_wait_for_code_that_does_not_stop(server, rules, tmp_path):
    """Its late result is not sent, and the next task waits until the code has ended."""
    app = Deaf()
    async with joined(app, server, tmp_path, rules, partial=False) as session:
        session.say(server.task(1))
        await reached(app.started)
        rules.reason = WHY
        await declined(session)
        rules.reason = None
        assert (await session.heard()).WhichOneof("kind") == "declare"
        session.say(server.task(2))
        app.gate.set()
        header, _ = await server.updates.get()
    assert header.round == 2
    assert app.calls == 2
    assert server.updates.empty()


async def test_a_silo_that_stops_being_eligible_before_the_first_step_sends_nothing(server, rules, tmp_path):
    class Slow(Working):
        def fit(self, parameters, ctx):
            batches = ctx.steps([None] * 4)
            self._work(ctx)
            return Update(parameters) if not list(batches) else None

    app = Slow()
    async with joined(app, server, tmp_path, rules) as session:
        session.say(server.task(1))
        await reached(app.started)
        rules.reason = WHY
        await declined(session)
    assert server.updates.empty()


@pytest.mark.parametrize(("is_repeat", "sent"), [(False, pb.UpdateHeader), (True, pb.Decline)])
async def test_the_repeat_of_an_unmasked_sum_sends_no_partial_update(is_repeat, sent):
    """The journal cannot tell two stopped trainings apart if the code counts no steps."""
    running = RunningTask(pb.Task(phase=pb.TRAIN, round=1, accepts_partial=True), deadline=0.0)
    if is_repeat:
        running.repeat(0)

    async def train_until_stopped() -> pb.UpdateHeader:
        while not running.work.stopping:  # noqa: ASYNC110 - as a training loop asks
            await asyncio.sleep(0)
        return pb.UpdateHeader()

    guard = EligibilityGuard(lambda: WHY, partial=True, every=0.001)
    assert isinstance(await guard.watch(running, train_until_stopped()), sent)
