"""A device spends no more privacy budgets than --jobs approves. The client is real, and the server is a fake."""

import asyncio
import json
import math
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import pytest
from example_jobs.device_lives import BOUNDED, UNBOUNDED, live

from umbel.cli import client_run
from umbel.client.channel.memory import Shared
from umbel.client.channel.process import Process
from umbel.client.channel.requests import ClientSetup
from umbel.client.connection import device_member, successive_jobs
from umbel.client.connection.job_admission import JobNotApproved
from umbel.client.connection.member import RefusedError
from umbel.client.eligibility.gate import Gate
from umbel.client.eligibility.rest import Rest
from umbel.client.ranks.place import ALONE
from umbel.client.reporting.time_totals import Timekeeper
from umbel.common.backoff import Backoff
from umbel.errors import CliError
from umbel.privacy.participation_count import TaskCosts

from .fake_hub import Hub, OneTensor
from .fakes import FakeSession, in_a_thread
from .polling import TICK, until


class Device:
    """The client of `umbel client`, in this process."""

    running: asyncio.Task[int]
    jobs: str | None

    def __init__(self, state: Path) -> None:
        self.hub = Hub()
        self._state = state

    async def start(self, jobs: str | None) -> None:
        self.jobs = jobs
        setup = ClientSetup("app:app", "device", str(self._state), is_device=True)
        limit = math.inf if jobs == "all" else int(jobs) if jobs else None
        rest, gate = Rest(self._state, "hub"), Gate(every=TICK)
        options = client_run.ClientOptions(ALONE, "", [], None, 1, None, rest, 1, 0, gate=gate, jobs=limit)
        if jobs:
            work = client_run._take_part_in_jobs(setup, self.hub.connect, None, options)
        else:
            work = client_run._take_part(setup, self.hub.connect, None, options, None, Timekeeper(self._state))
        self.running = asyncio.create_task(work)

    def _is_waiting(self) -> bool:
        return self.running.done() or not self.hub.server.sessions.empty()

    async def stop(self) -> None:
        await until(self._is_waiting)  # the thread of its code cannot be killed while it starts
        self.running.cancel()
        (end,) = await asyncio.gather(self.running, return_exceptions=True)
        assert isinstance(end, int | asyncio.CancelledError | RefusedError | CliError), repr(end)
        self.hub = Hub()

    async def join(self, uid: str, noise: str = BOUNDED) -> FakeSession | None:
        """Returns the session in which the device has declared itself, or None if it stays out of the job."""
        self.hub.welcome.welcome.job_uid = uid
        self.hub.welcome.welcome.noise_json = noise
        for _ in range(4):  # it leaves its earlier job, asks for the uid, and joins
            await until(self._is_waiting)
            if self.running.done():
                break
            session = await self.hub.greet()
            await until(lambda s=session: s.broken or not s.silent)
            if not session.silent:
                await session.heard()
                return session
        return None

    async def train(self, uid: str, round_: int, noise: str = BOUNDED, *, answers: bool = True) -> bool:
        session = await self.join(uid, noise)
        if session is None:
            return False
        updates = self.hub.server.updates
        self.hub.server.loses_answers = not answers
        session.say(self.hub.server.task(round_))
        await until(lambda: not (session.silent and updates.empty()))
        is_accepted = not updates.empty() and bool(updates.get_nowait())
        session.end()
        return is_accepted


@pytest.fixture
async def device(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Device]:
    async def without_signals(work, leave):
        await work
        return 0

    def make_process(setup: ClientSetup) -> Process:
        process = Process(setup, start=in_a_thread(OneTensor()))
        if not device.jobs:  # such a client leaves this to the end of its process
            memories.append(process.shared)
        return process

    memories: list[Shared] = []
    monkeypatch.setattr(client_run, "until_stopped", without_signals)
    monkeypatch.setattr(client_run, "ignore_term", lambda: None)
    monkeypatch.setattr(client_run, "Process", make_process)
    for module in (successive_jobs, device_member):
        monkeypatch.setattr(module, "DeviceBackoff", partial(Backoff, 0, 0))
    device = Device(tmp_path)
    yield device
    await device.stop()
    for shared in memories:
        shared.close()


async def restart(device: Device, jobs: str | None = None) -> None:
    await device.stop()
    await device.start(jobs)


@pytest.mark.parametrize("seed", range(24))
async def test_no_sequence_of_events_exceeds_the_approved_budgets(device, tmp_path, seed):
    await live(device, tmp_path, seed, steps=14)


@pytest.mark.parametrize("first_noise", [BOUNDED, UNBOUNDED, ""])
async def test_a_restart_grants_no_budget_and_a_higher_limit_grants_one(device, first_noise):
    await device.start(None)
    assert await device.train("a", 1, first_noise)
    await restart(device)
    assert not await device.train("b", 1)
    with pytest.raises(JobNotApproved, match="set --jobs 2"):
        await device.running
    await restart(device, "2")
    assert await device.train("b", 1)
    await restart(device)  # the open job goes on without the option
    assert [await device.train("b", round_) for round_ in (2, 3)] == [True, False]


async def test_jobs_without_differential_privacy_are_counted_but_need_no_option(device, tmp_path):
    await device.start(None)
    for uid in "aba":
        assert await device.train(uid, 1, noise="")
        await restart(device)
    assert json.loads((tmp_path / "jobs.json").read_text())["jobs"] == ["a", "b"]


async def test_all_jobs_means_those_without_differential_privacy(device, caplog):
    await device.start("all")
    assert not await device.train("a", 1)
    assert "--jobs all cannot be combined with differential privacy" in caplog.text
    assert await device.train("b", 1, noise="")


@pytest.mark.parametrize("jobs", [None, "1"])
@pytest.mark.parametrize("noise", [BOUNDED, UNBOUNDED])
@pytest.mark.parametrize("answers", [True, False])
async def test_an_emptied_server_is_charged_for_the_same_task(device, jobs, noise, answers):
    await device.start(jobs)
    assert [await device.train("a", 1, noise, answers=answers) for _ in range(3)] == [True, True, False]


@pytest.mark.parametrize(
    ("rounds", "evaluations", "training", "evaluation"),
    [(50, 5, 0.9 / 55, 0.1 / 6), (10, 0, 1 / 11, None), (0, 1, None, 1 / 2)],
)
def test_a_task_costs_its_share_of_the_plan(rounds, evaluations, training, evaluation):
    costs = TaskCosts.of({"rounds": rounds, "evaluations": evaluations})
    for cost, share in ((costs.training, training), (costs.evaluation, evaluation)):
        assert cost > costs.bound if share is None else share <= cost / costs.bound < share + 2e-9


async def test_a_finished_job_is_not_joined_again(device):
    device.hub.start("a", noise_json=UNBOUNDED)
    await device.start(None)
    await device.hub.complete()
    assert await device.running == 0
    await restart(device)
    assert not await device.train("a", 1, noise=UNBOUNDED)
    assert await device.running == 0
