"""`umbel client --jobs` follows the jobs at one address. The user's code runs in a thread, and the server is a fake."""

import asyncio
import contextlib
import errno
import json
import logging
import math
from functools import partial
from unittest.mock import Mock

import pytest
from safetensors.numpy import load_file

from umbel import Client
from umbel.cli import client_run
from umbel.client.channel.process import Process
from umbel.client.channel.requests import ClientSetup
from umbel.client.connection import successive_jobs
from umbel.client.eligibility.gate import Gate
from umbel.client.eligibility.rest import Rest
from umbel.client.ranks.place import ALONE
from umbel.client.reporting.ending import final_job
from umbel.common.backoff import Backoff
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import TransportError

from .fake_hub import Hub, OneTensor
from .fakes import Adding, in_a_thread
from .polling import TICK, until


class WithoutInitial(Adding):
    initial = Client.initial


@pytest.fixture
def run_device(tmp_path, monkeypatch):
    async def without_signals(work, leave):
        await work
        return 0

    monkeypatch.setattr(client_run, "until_stopped", without_signals)
    monkeypatch.setattr(client_run, "ignore_term", lambda: None)
    monkeypatch.setattr(successive_jobs, "DeviceBackoff", partial(Backoff, 0, 0))

    @contextlib.asynccontextmanager
    async def run(hub: Hub, jobs: float, app=None):
        monkeypatch.setattr(client_run, "Process", partial(Process, start=in_a_thread(app or OneTensor())))
        setup = ClientSetup("app:app", "device", str(tmp_path), is_device=True)
        rest, gate = Rest(tmp_path, "hub"), Gate(every=TICK)
        options = client_run.ClientOptions(ALONE, "", [], None, 1, None, rest, 1, 0, gate=gate, jobs=jobs)
        running = asyncio.create_task(client_run._take_part_in_jobs(setup, hub.connect, None, options))
        try:
            async with asyncio.timeout(60):
                yield running
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)

    return run


async def test_two_jobs_leave_the_second_model_and_both_counts(run_device, tmp_path):
    hub = Hub()
    noise = json.dumps({"unit": "Member", "max_participations": 1})
    hub.start("a", noise_json=noise)
    async with run_device(hub, 2) as running:
        await hub.complete()
        assert await hub.count_declares(3) == 0
        assert final_job(tmp_path) == "a"
        hub.start("b", noise_json=noise)
        await hub.complete()
        assert await running == 0
    assert load_file(tmp_path / "model.safetensors")["w"].tolist() == [ord("b")] * 3
    assert json.loads((tmp_path / "participations.json").read_text()) == {"a": 1, "b": 1}
    assert list((tmp_path / "jobs").iterdir()) == []
    async with run_device(hub, 2) as running:
        assert await running == 0
    assert hub.server.sessions.empty()


async def test_a_hub_that_replaces_its_jobs_gets_no_more_than_n(run_device):
    hub = Hub()
    async with run_device(hub, 2) as running:
        (await hub.join()).end()  # without a task, so it does not count
        for uid in "bc":
            hub.start(uid)
            (await hub.train()).end()
        hub.start("b")
        assert await hub.count_declares(3) == 0
        hub.start("d")
        await hub.greet()
        assert await running == 0


@pytest.mark.parametrize("phase", [pb.TRAIN, pb.EVALUATE])
async def test_no_task_begins_if_the_job_cannot_be_counted(run_device, monkeypatch, phase):
    hub = Hub()
    async with run_device(hub, 1):
        session = await hub.join()
        await session.heard()
        monkeypatch.setattr("os.fsync", Mock(side_effect=OSError(errno.ENOSPC, "No space left on device")))
        session.say(hub.server.task(1, phase=phase))
        assert (await session.heard()).decline.reason == pb.DECLINE_ERROR
        assert hub.server.fetches == 0


@pytest.mark.parametrize(
    ("app", "job", "cause"),
    [
        (OneTensor, {"size": 4}, "'w' has the shape (4,) in the job, and (3,) in the client's `initial`"),
        (WithoutInitial, {"size": 4}, "'w' has the shape (4,) in the job, and (3,) in /"),
        (OneTensor, {"subgroups": {"sex": pb.Names(names=["f"])}}, "a different spec.results.subgroups"),
    ],
)
async def test_an_unsuitable_job_is_logged_once_and_costs_nothing(run_device, tmp_path, caplog, app, job, cause):
    hub = Hub()
    async with run_device(hub, 2, app()) as running:
        await hub.complete()
        hub.start("b", **job)
        assert await hub.count_declares(8) == 0
        assert final_job(tmp_path) == "a"
        assert [cause in record.message for record in caplog.records if record.levelno >= logging.WARNING] == [True]
        hub.start("c")
        await hub.complete()
        assert await running == 0


async def test_updated_code_may_replace_a_model_with_other_tensors(run_device, tmp_path):
    hub = Hub()
    hub.start("a", size=2)
    async with run_device(hub, 1, WithoutInitial()) as running:
        await hub.complete()
        await running
    hub.start("b")
    async with run_device(hub, 2) as running:
        await hub.complete()
        await running
    assert final_job(tmp_path) == "b"


async def test_a_refusal_or_a_missing_server_does_not_end_the_device(run_device, caplog):
    hub = Hub()
    async with run_device(hub, math.inf):
        for _ in range(3):
            refused = pb.Refused(reason=pb.NOT_A_MEMBER, permanent=True)
            (await hub.server.sessions.get()).say(pb.ServerMessage(refused=refused))
        (await hub.server.sessions.get()).break_off()
        (await hub.server.sessions.get())._to_client.put_nowait(TransportError("PERMISSION_DENIED", retry=False))
        await hub.join()
    assert caplog.text.count("NOT_A_MEMBER") == 1


async def test_a_resting_device_does_not_ask_for_a_job(run_device, tmp_path, caplog):
    caplog.set_level(logging.INFO)
    Rest(tmp_path, "hub").begin(600)
    hub = Hub()
    async with run_device(hub, 1):
        await until(lambda: "not needed now" in caplog.text)
        await asyncio.sleep(0)
        assert hub.server.sessions.empty()
