"""Work outlives its task: what is reused and what never is, against a server in memory."""

import asyncio
import logging
import threading

import numpy as np
import pytest
from unit.rounds.play import Play, job, last

from umbel import Update
from umbel.algorithms import FedNova
from umbel.client.protocol.reuse import DECIDING_FIELDS, EarlierWork, can_reuse
from umbel.client.reporting import lateness
from umbel.rounds import actions as do
from umbel.server import messages
from umbel.wire import umbel_pb2 as pb

from .fakes import Adding, FakeServer
from .gated_client import Gated, reached, running

HOURS = {"timeout_seconds": 3600.0}  # what a server of silos says, and neither a pool's nor an older one


@pytest.fixture
def server():
    return FakeServer({"w": np.arange(3, dtype=np.float32)})


def cancel(*, repeats: bool, attempt: int = 1) -> pb.ServerMessage:
    return pb.ServerMessage(cancel=pb.Cancel(round=1, attempt=attempt, phase=pb.TRAIN, repeats=repeats))


async def restart(server: FakeServer, session):
    session.break_off()
    server.epoch += 1
    return await server.joined()


async def logged(caplog: pytest.LogCaptureFixture, text: str) -> None:
    while text not in caplog.text:  # noqa: ASYNC110 - a log has no event; `running` limits the time
        await asyncio.sleep(0.005)


# ---- the decision

TASK = pb.Task(phase=pb.TRAIN, round=3, attempt=1, epoch=1, model_version=2, model_digest="a", seconds_left=100)


def changed(**fields) -> pb.Task:
    task = pb.Task()
    task.CopyFrom(TASK)
    task.MergeFrom(pb.Task(**fields))
    return task


def test_epoch_attempt_and_time_do_not_matter() -> None:
    assert can_reuse(EarlierWork(TASK), changed(epoch=2, attempt=4, seconds_left=900, grace_seconds=5))


@pytest.mark.parametrize(
    "fields",
    [
        {"round": 4},
        {"model_digest": "b"},
        {"model_version": 1},
        {"phase": pb.EVALUATE},
        {"strategy": "FedProx"},
        {"strategy_parameters": {"mu": 1.0}},
        {"training_loss": True},
        {"accepts_partial": True},
        {"rounds": 7},
    ],
    ids=str,
)
def test_any_other_difference_does(fields: dict) -> None:
    assert not can_reuse(EarlierWork(TASK), changed(**fields))


def test_each_field_of_a_task_was_considered() -> None:
    harmless = {"attempt", "epoch", "seconds_left", "grace_seconds", "timeout_seconds"}
    harmless |= {"model_codec", "model_difference", "committed", "oldest_round"}
    assert set(pb.Task.DESCRIPTOR.fields_by_name) == harmless | set(DECIDING_FIELDS)


def test_a_partial_update_is_reused_only_if_there_is_no_more_time() -> None:
    partial = EarlierWork(TASK, cut_short_after=100)
    assert can_reuse(partial, changed(attempt=2))
    assert not can_reuse(partial, changed(attempt=2, seconds_left=200))


# ---- the client


async def test_a_running_training_goes_on_through_a_restart_of_the_server(server, tmp_path):
    app = Gated()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, **HOURS))
        await reached(app.started)
        (await restart(server, session)).say(server.task(1, attempt=2, **HOURS))
        app.gate.set()
        header, update = await server.updates.get()
    assert (header.epoch, header.attempt, header.steps_done, app.fits) == (2, 2, 4, 1)
    np.testing.assert_array_equal(update["w"], [4, 4, 4])


@pytest.mark.parametrize("timeout_field", [HOURS, {}], ids=["new server", "older server"])
async def test_a_finished_update_is_sent_again_with_its_receipt(server, tmp_path, timeout_field):
    class Counting(Adding):
        fits = 0

        def fit(self, parameters, ctx):
            self.fits += 1
            ctx.state["fits"] = np.array([self.fits])
            return Update({"w": parameters["w"] + self.fits})

    app = Counting()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, **timeout_field))
        first, _ = await server.updates.get()
        (await restart(server, session)).say(server.task(1, attempt=2, **timeout_field))
        second, update = await server.updates.get()
    assert (second.epoch, second.attempt, app.fits) == (2, 2, 1)
    assert second.receipt == first.receipt != 0
    np.testing.assert_array_equal(update["w"], [1, 1, 1])


@pytest.mark.parametrize(("repeats", "fits"), [(True, 1), (False, 2)])
async def test_a_training_goes_on_after_cancel_only_if_the_round_is_repeated(server, tmp_path, caplog, repeats, fits):
    caplog.set_level(logging.INFO)
    app = Gated()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, **HOURS))
        await reached(app.started)
        session.say(cancel(repeats=repeats))
        session.say(server.task(1, attempt=2, seconds_left=7200.0, **HOURS))
        await logged(caplog, "due in 7")  # about 7200 s: the second task has begun
        app.gate.set()
        header, _ = await server.updates.get()
    assert (header.attempt, header.steps_done, app.fits) == (2, 4, fits)


@pytest.mark.parametrize("other", ["round", "model"])
async def test_work_is_never_reused_for_another_round_or_model(server, tmp_path, other):
    app = Gated()
    app.gate.set()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, **HOURS))
        await server.updates.get()
        if other == "model":
            server.down.pack({"w": np.ones(3, np.float32)}, server.model)
        session.say(server.task(2 if other == "round" else 1, attempt=2, **HOURS))
        await server.updates.get()
    assert app.fits == 2


async def test_a_refused_update_is_not_sent_again_even_if_the_new_task_comes_first(server, tmp_path, caplog):
    app = Gated()
    app.gate.set()
    server.answers.append(pb.Ack(code=pb.REJECTED, reason=pb.OUT_OF_RANGE))
    server.answering.clear()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, **HOURS))
        await server.updates.get()
        session.say(server.task(1, attempt=2, **HOURS))
        server.answering.set()
        header, _ = await server.updates.get()
    assert (header.attempt, app.fits) == (2, 2)
    assert "OUT_OF_RANGE" in caplog.text


async def test_a_failed_training_is_tried_again(server, tmp_path):
    class FailsOnce(Adding):
        has_failed = False

        def fit(self, parameters, ctx):
            if not self.has_failed:
                self.has_failed = True
                raise KeyError
            return Update(parameters)

    async with running(FailsOnce(), server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, **HOURS))
        assert (await session.heard()).decline.reason == pb.DECLINE_ERROR
        session.say(server.task(1, attempt=2, **HOURS))
        header, _ = await server.updates.get()
        assert header.attempt == 2


async def test_a_training_outlasts_its_deadline_while_the_server_is_down(server, tmp_path, caplog):
    app = Gated()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, accepts_partial=False, **HOURS))
        await reached(app.started)
        # The task comes again, as in a new session, but with no time left.
        session.say(server.task(1, accepts_partial=False, seconds_left=0.0, **HOURS))
        await logged(caplog, "raise rounds.timeoutSeconds")
        (await restart(server, session)).say(server.task(1, attempt=2, accepts_partial=False, **HOURS))
        app.gate.set()
        header, _ = await server.updates.get()
    assert (header.attempt, header.steps_done, app.fits) == (2, 4, 1)
    assert lateness.read_lateness(tmp_path)["training"].count == 1


async def test_an_extension_moves_the_silos_own_deadline(server, tmp_path, caplog):
    caplog.set_level(logging.INFO)
    app = Gated()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, seconds_left=0.2, grace_seconds=0.2, **HOURS))
        more = pb.Extension(round=1, attempt=1, phase=pb.TRAIN, seconds_left=7200, timeout_seconds=7200)
        session.say(pb.ServerMessage(extension=more))
        await reached(app.started)
        await asyncio.sleep(1.5)  # the first deadline has to pass, with its second for a late message
        app.gate.set()
        header, _ = await server.updates.get()
    assert (header.steps_done, app.stopped) == (4, False)
    assert "round 1: the training has more time; due in 7200 s" in caplog.text


async def test_a_slow_evaluation_is_not_ended_and_its_time_is_logged(server, tmp_path, caplog):
    class SlowToEvaluate(Adding):
        started = threading.Event()
        gate = threading.Event()

        def evaluate(self, parameters, ctx):
            self.started.set()
            self.gate.wait(60)
            return super().evaluate(parameters, ctx)

    app = SlowToEvaluate()
    async with running(app, server, tmp_path):
        session = await server.joined()
        session.say(server.task(1, phase=pb.EVALUATE, **HOURS))
        await reached(app.started)
        session.say(server.task(1, phase=pb.EVALUATE, seconds_left=0.0, **HOURS))
        await logged(caplog, "raise evaluation.timeoutSeconds")
        session.say(server.task(2, **HOURS))
        await asyncio.sleep(1.1)  # the event itself: it has to end clearly after its deadline
        app.gate.set()
        header, _ = await server.updates.get()
        assert header.round == 2
    assert "round 1: the evaluation needed at least" in caplog.text
    assert "did not return" not in caplog.text
    assert lateness.read_lateness(tmp_path)["evaluation"].needed_seconds is not None


def test_work_is_kept_under_everyone_with_a_strategy_that_takes_partial_updates():
    masked = job(strategy={"name": "FedNova"}, privacy={"secureAggregation": "Everyone"}, rounds={"quorum": 4})
    assert masked.spec.rounds.partial_updates == "AsIs"
    action = last(Play(masked).join("s0", "s1", "s2", "s3"), do.SendTask)
    strategy = FedNova(masked.spec.strategy.parameters)
    first, after_restart = (messages.task(action, masked, epoch, strategy, "digest").task for epoch in (1, 2))
    first.accepts_partial = False  # as the silo makes sure before it trains
    assert can_reuse(EarlierWork(first), after_restart)
