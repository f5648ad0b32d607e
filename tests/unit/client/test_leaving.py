"""A member that is told to end first sends the result of its current task, if a server is there."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import threading
from contextlib import asynccontextmanager

import numpy as np
import pytest

from umbel import Update
from umbel.cli.stopping import until_stopped
from umbel.client.reporting.first_task import FirstTask
from umbel.common.contracts import exit_codes
from umbel.wire import umbel_pb2 as pb

from .fakes import Adding, FakeServer, member

LONG = 60.0


class Waiting(Adding):
    """Its first step ends when the session tells it to stop, or never if it does not listen."""

    def __init__(self, listens=True):
        self.started = threading.Event()
        self.release = threading.Event()
        self.listens = listens

    def fit(self, parameters, ctx):
        for _ in ctx.steps([None] * 4):
            self.started.set()
            while not self.release.wait(0.001) and not (self.listens and ctx.should_stop):
                pass
            parameters["w"] += np.float32(1)
        return Update(parameters)


@pytest.fixture
def server():
    return FakeServer({"w": np.zeros(3, np.float32)})


@asynccontextmanager
async def training(app, server, state, **task):
    """(member, its session), in the middle of round 1."""
    taking_part = member(app, server, state)
    running = asyncio.ensure_future(taking_part.run())
    try:
        async with asyncio.timeout(LONG):
            session = await server.joined()
            session.say(server.task(1, **task))
            assert await asyncio.to_thread(app.started.wait, 30)
            yield taking_part, session
    finally:
        app.release.set()
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def test_finished_steps_are_sent(server, tmp_path):
    async with training(Waiting(), server, tmp_path) as (leaving, _):
        await leaving.leave(LONG)
        header, update = server.updates.get_nowait()
    assert (header.steps_done, header.steps_planned) == (1, 4)
    np.testing.assert_array_equal(update["w"], [1, 1, 1])


async def test_the_server_hears_that_the_client_leaves(server, tmp_path):
    server.features = ["leaving"]
    async with training(Waiting(), server, tmp_path) as (leaving, session):
        waiting = asyncio.ensure_future(leaving.leave(LONG, requeues=True))
        assert (await session.heard()).leaving.requeues
        await server.updates.get()
        assert not waiting.done(), "closing the session now could lose the message"
        session.say(pb.ServerMessage(leaving=pb.Leaving()))
        await waiting


async def test_a_server_that_does_not_offer_leaving_gets_no_such_message(server, tmp_path):
    async with training(Waiting(), server, tmp_path) as (leaving, session):
        await leaving.leave(LONG, requeues=True)
        assert session.silent


async def test_no_new_task_is_begun(server, tmp_path):
    async with training(Waiting(), server, tmp_path) as (leaving, session):
        await leaving.leave(LONG)
        session.say(server.task(2))
        session.say(server.finished())  # heard after it
        while (await session.heard()).WhichOneof("kind") != "stored":
            pass
    assert server.updates.qsize() == 1


async def test_without_partial_updates_training_may_still_finish_in_time(server, tmp_path):
    app = Waiting()
    async with training(app, server, tmp_path, accepts_partial=False) as (leaving, _):
        waiting = asyncio.ensure_future(leaving.leave(LONG))
        app.release.set()
        await waiting
        header, _ = server.updates.get_nowait()
    assert header.steps_done == 4


async def test_an_evicted_client_sends_no_unfinished_training(server, tmp_path):
    app = Waiting()
    async with training(app, server, tmp_path) as (leaving, _):
        await leaving.leave(0.01, cut_short=False)
        assert server.updates.empty()
        app.release.set()
        header, _ = await server.updates.get()
    assert header.steps_done == 4


async def test_code_that_does_not_stop_is_waited_for_only_as_long_as_asked(server, tmp_path):
    async with training(Waiting(listens=False), server, tmp_path) as (leaving, _):
        await leaving.leave(0.01)
        assert server.updates.empty()


async def test_a_lost_server_is_not_waited_for(server, tmp_path):
    async with training(Waiting(listens=False), server, tmp_path) as (leaving, session):
        session.break_off()
        await server.sessions.get()  # it has dialled again, in vain
        await leaving.leave(LONG)


async def test_leaving_without_a_task_ends_at_once(server, tmp_path):
    taking_part = member(Adding(), server, tmp_path)
    await taking_part.leave(LONG)
    running = asyncio.ensure_future(taking_part.run())
    async with asyncio.timeout(LONG):
        await server.joined()
        await taking_part.leave(LONG)
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


class Failing(Waiting):
    """Like code whose data loader has lost its workers to the scheduler's signal."""

    def fit(self, parameters, ctx):
        super().fit(parameters, ctx)
        raise RuntimeError("a worker was killed")


async def test_a_failure_while_leaving_is_not_reported(server, tmp_path):
    async with training(Failing(), server, tmp_path) as (leaving, session):
        await leaving.leave(LONG)
        while not session.silent:
            assert (await session.heard()).WhichOneof("kind") != "decline"


# ---- the record of the first task


@pytest.mark.parametrize(("listens", "is_unfinished"), [(True, False), (False, True)])
async def test_the_first_task_is_recorded_until_an_update_is_accepted(
    server, tmp_path, monkeypatch, listens, is_unfinished
):
    monkeypatch.setenv("SLURM_JOB_ID", "17")
    record = tmp_path / "first-task.json"
    async with training(Waiting(listens), server, tmp_path) as (leaving, _):
        assert json.loads(record.read_text())["job"] == "17"
        await leaving.leave(LONG if listens else 0.01)
    assert record.exists() == is_unfinished


def test_loading_the_data_is_not_waiting(tmp_path, monkeypatch):
    monkeypatch.setenv("SLURM_JOB_ID", "17")
    times = iter([100.0, 105.0, 705.0, 707.0])  # the start, the loading's start and end, and the task
    first_task = FirstTask(tmp_path, lambda: next(times))
    with first_task.preparing():
        pass
    first_task.note_task()
    first_task.note_task()
    assert json.loads((tmp_path / "first-task.json").read_text()) == {"job": "17", "waitedSeconds": 7.0}


# ---- signals

IN_BATCH_JOB = """
import multiprocessing, os, signal, subprocess, time
from umbel.common.processes import scheduler

scheduler.survive_term()
os.kill(os.getpid(), signal.SIGTERM)
forked = multiprocessing.get_context("fork").Process(target=time.sleep, args=(600,))
forked.start()
forked.terminate()
forked.join()
program = subprocess.Popen(["sleep", "600"])
program.terminate()
print(forked.exitcode, program.wait())
"""


def test_the_users_process_survives_term_in_a_batch_job_and_can_still_end_its_children():
    environment = {**os.environ, "SLURM_JOB_ID": "17"}
    output = subprocess.check_output([sys.executable, "-c", IN_BATCH_JOB], env=environment, text=True, timeout=LONG)
    assert output == "-15 -15\n"


async def stopped_by(number, leave=None):
    async def work():
        os.kill(os.getpid(), number)
        await asyncio.Event().wait()

    async with asyncio.timeout(LONG):
        return await until_stopped(work(), leave)


async def test_a_signal_ends_the_work():
    assert await stopped_by(signal.SIGTERM) == exit_codes.STOPPED


async def test_a_second_term_does_not_cut_the_leaving_short():
    """A scheduler sends several."""
    calls = []

    async def leave():
        os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.to_thread(calls.append, "left")  # longer than it takes to hear a signal
        await asyncio.sleep(0)
        calls.append("done")

    assert await stopped_by(signal.SIGTERM, leave) == exit_codes.STOPPED
    assert calls == ["left", "done"]


async def test_a_second_int_cuts_the_leaving_short():
    async def leave():
        os.kill(os.getpid(), signal.SIGINT)
        await asyncio.Event().wait()

    assert await stopped_by(signal.SIGINT, leave) == exit_codes.STOPPED


async def test_work_that_finishes_while_leaving_counts_as_finished():
    let = asyncio.Event()

    async def leave():
        let.set()
        await asyncio.Event().wait()

    running = asyncio.ensure_future(until_stopped(let.wait(), leave))
    await asyncio.sleep(0)
    os.kill(os.getpid(), signal.SIGTERM)
    async with asyncio.timeout(LONG):
        assert await running == 0


STOPPED = """
import asyncio, sys
from umbel.cli.stopping import ignore_term, until_stopped

async def work():
    print("begun", flush=True)
    await asyncio.sleep(60)

async def client():
    status = await until_stopped(work())
    ignore_term()
    return status

status = asyncio.run(client())
print("ending", flush=True)
sys.stdin.read()
sys.exit(status)
"""


def test_a_second_term_does_not_change_the_exit_code():
    """Slurm and the agent may send it while the process is ending."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", STOPPED], **pipes) as process:
        for word in ("begun", "ending"):
            assert process.stdout.readline().strip() == word
            process.send_signal(signal.SIGTERM)
        process.stdin.close()
        assert process.wait(LONG) == exit_codes.STOPPED
