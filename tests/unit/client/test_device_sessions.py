"""A pool's device is connected only while it is eligible, has data, and holds a valid certificate."""

import asyncio
import contextlib
import itertools
import logging
import time
from pathlib import Path

import numpy as np
import pytest

from umbel.client.channel.process import CodeFault, Process
from umbel.client.channel.requests import ClientSetup
from umbel.client.connection.code_check import CodeCheck
from umbel.client.connection.device_member import DeviceMember, JobReplaced
from umbel.client.connection.device_retries import DeviceBackoff
from umbel.client.eligibility.gate import Gate
from umbel.client.eligibility.guard import EligibilityGuard
from umbel.client.eligibility.rest import Rest
from umbel.client.work.user_code import UserCode
from umbel.common.backoff import Backoff
from umbel.wire import pki
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import TransportError

from .eligibility_rules import WHY, Rules, Working
from .fakes import EAGER, Adding, FakeServer, in_a_thread, member
from .gated_client import Gated
from .polling import TICK, until

DAY = 86_400


@pytest.fixture
def server() -> FakeServer:
    return FakeServer({"w": np.zeros(3, np.float32)})


async def let_check(rules: Rules) -> None:
    """Returns when the device has checked its rules several more times."""
    wanted = rules.asked + 5
    await until(lambda: rules.asked >= wanted)


@contextlib.asynccontextmanager
async def run_device(server, state, app=None, rules=None, *, gate=None, partial=True, **more):
    guard = EligibilityGuard(rules, partial=partial, every=TICK) if rules else None
    setup = ClientSetup("app:app", "device", str(state), is_device=True)
    code = UserCode(Process(setup, in_a_thread(app or Adding())), state)
    gate = gate or Gate(guard, every=TICK)
    device = DeviceMember(code, server.connect, gate, timing=EAGER, guard=guard, backoff=Backoff(0, 0), **more)
    running = asyncio.create_task(device.run())
    try:
        async with asyncio.timeout(60):
            yield running
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def test_connects_only_while_eligible(server, tmp_path, caplog):
    caplog.set_level(logging.INFO)
    rules = Rules()
    rules.reason = WHY
    async with run_device(server, tmp_path, rules=rules):
        await let_check(rules)
        assert server.sessions.empty()
        assert caplog.text.count(WHY) == 1
        rules.reason = None
        session = await server.joined()
        rules.reason = WHY
        await until(lambda: session.broken)
        await let_check(rules)
        assert session.silent
        assert server.sessions.empty()
        rules.reason = None
        assert (await server.joined()).declared == 5


@pytest.mark.parametrize("partial", [True, False], ids=["SendPartial", "Decline"])
async def test_on_loss_applies_before_the_device_disconnects(server, tmp_path, partial):
    rules, app = Rules(), Working()
    async with run_device(server, tmp_path, app, rules, partial=partial):
        session = await server.joined()
        session.say(server.task(1))
        await until(app.started.is_set)
        rules.reason = WHY
        await until(lambda: session.broken)
        if partial:
            header, _ = server.updates.get_nowait()
            assert (header.steps_done, header.steps_planned) == (1, 4)
        else:
            assert (await session.heard()).decline.reason == pb.DECLINE_NOT_ELIGIBLE


async def test_stays_connected_until_its_upload_is_answered(server, tmp_path):
    rules = Rules()
    server.answering.clear()
    async with run_device(server, tmp_path, rules=rules):
        session = await server.joined()
        session.say(server.task(1))
        await server.updates.get()
        rules.reason = WHY
        await let_check(rules)
        assert not session.broken
        server.answering.set()
        await until(lambda: session.broken)


@pytest.mark.parametrize(("phase", "rests"), [(pb.TRAIN, True), (pb.EVALUATE, False)])
async def test_leaving_before_the_round_closes_does_not_skip_the_rest(server, tmp_path, phase, rests):
    rules, rest = Rules(), Rest(tmp_path, "hub")
    async with run_device(server, tmp_path, rules=rules, rest=rest):
        session = await server.sessions.get()
        welcome = server.welcome()
        welcome.welcome.rest_seconds = DAY
        session.say(welcome)
        session.say(server.task(1, phase=phase))
        await (server.updates if rests else server.evaluations).get()
        rules.reason = WHY
        await until(lambda: session.broken)
        if rests:
            await until(lambda: DAY / 2 < rest.seconds_left() <= DAY)
        else:
            rules.reason = None
            await server.joined()
            assert rest.seconds_left() == 0


async def join_with_rest(server, epoch=1):
    session = await server.sessions.get()
    welcome = server.welcome()
    welcome.welcome.rest_seconds = DAY
    welcome.welcome.epoch = epoch
    session.say(welcome)
    return session


@pytest.mark.parametrize("then", ["the task is repeated", "another task comes", "the server has restarted"])
async def test_after_a_broken_connection_it_returns_only_for_its_open_task(server, tmp_path, caplog, then):
    caplog.set_level(logging.INFO)
    app, rest = Gated(), Rest(tmp_path, "hub")
    async with run_device(server, tmp_path, app, rest=rest):
        session = await join_with_rest(server)
        session.say(server.task(1))
        await until(app.started.is_set)
        assert rest.seconds_left() > DAY / 2
        session.say(pb.ServerMessage(refused=pb.Refused(reason=pb.COME_BACK, seconds=TICK)))
        session = await join_with_rest(server, epoch=2 if then == "the server has restarted" else 1)
        assert rest.seconds_left() > DAY / 2
        if then == "the task is repeated":
            session.say(server.task(1))
            app.gate.set()
            assert (await server.updates.get())[0].round == 1
        elif then == "another task comes":
            session.say(server.task(2))
        await until(lambda: "back in 86" in caplog.text)
        app.gate.set()
        assert (session.broken, server.sessions.empty(), server.updates.empty()) == (True, True, True)


async def test_a_broken_connection_after_its_update_does_not_skip_the_rest(server, tmp_path, caplog):
    caplog.set_level(logging.INFO)
    app = Counting()
    async with run_device(server, tmp_path, app):
        session = await join_with_rest(server)
        session.say(server.task(1))
        await until(lambda: app.counts > 1)  # it counts again when the update is answered
        session.end()
        await until(lambda: "back in 86" in caplog.text)
        assert server.sessions.empty()


async def test_a_stored_rest_ends_when_a_clock_that_was_behind_is_corrected(tmp_path):
    Rest(tmp_path, "hub", clock=lambda: 100 * DAY).begin(DAY)
    readings = itertools.chain([0, 0, 0], itertools.repeat(102 * DAY))
    async with asyncio.timeout(60):
        await Rest(tmp_path, "hub", clock=lambda: next(readings)).wait(every=TICK)
    assert next(readings) == 102 * DAY


async def test_a_clock_that_stays_behind_repeats_a_rest_only_once(tmp_path):
    Rest(tmp_path, "hub", clock=lambda: 100 * DAY).begin(TICK)
    rest = Rest(tmp_path, "hub", clock=lambda: 0)
    async with asyncio.timeout(60):
        await rest.wait()
    assert rest.seconds_left() == 0


class Counting(Adding):
    counts = 0

    def num_examples(self, ctx):
        self.counts += 1
        return self.examples


async def test_without_examples_it_declares_nothing_and_counts_again_offline(server, tmp_path):
    app = Counting()
    app.examples = 0
    async with run_device(server, tmp_path, app):
        session = await server.sessions.get()
        await session.heard()
        session.say(server.welcome())
        await until(lambda: app.counts > 3)
        assert (session.broken, session.silent, server.sessions.empty()) == (True, True, True)
        app.examples = 7
        assert (await server.joined()).declared == 7


async def test_disconnects_when_a_training_has_used_up_the_data(server, tmp_path):
    app = Counting()
    async with run_device(server, tmp_path, app):
        session = await server.joined()
        app.examples = 0
        session.say(server.task(1))
        await until(lambda: app.counts > 4)
        assert (session.broken, session.silent, server.sessions.empty()) == (True, True, True)


async def test_a_named_silo_without_examples_still_fails(server, tmp_path):
    app = Counting()
    app.examples = 0
    running = asyncio.create_task(member(app, server, tmp_path).run())
    (await server.sessions.get()).say(server.welcome())
    with pytest.raises(CodeFault, match="remove the silo from the job"):
        await running


async def test_a_missing_or_empty_data_file_closes_the_gate(tmp_path):
    data = tmp_path / "readings.txt"
    gate = Gate(data=data)
    assert "No such file" in (await gate.find_obstacle()).text
    data.touch()
    assert "the file is empty" in (await gate.find_obstacle()).text
    data.write_text("1")
    assert await gate.find_obstacle() is None
    assert await Gate(data=tmp_path).find_obstacle() is None


@pytest.mark.parametrize(("days", "cause"), [(3, "certificate expired on"), (-3, "certificate is not valid until")])
async def test_an_invalid_certificate_gets_one_message_and_no_connection(server, tmp_path, caplog, days, cause):
    files = pki.Authority.create(tmp_path / "ca").issue(tmp_path / "tls", pki.pool_id("example.org", "p"), hours=24)
    offset, checks = [days * DAY], []

    def clock() -> float:
        checks.append(None)
        return time.time() + offset[0]

    async with run_device(server, tmp_path, gate=Gate(certificate=files.certificate, every=TICK, clock=clock)):
        await until(lambda: len(checks) > 5)
        assert server.sessions.empty()
        assert [cause in record.message for record in caplog.records] == [True]
        offset[0] = 0
        await server.joined()


@pytest.mark.parametrize("words", ["has expired", "is not yet valid"])
async def test_the_dates_of_the_servers_certificate_get_one_message(server, tmp_path, caplog, words):
    server.dial_faults = [TransportError(f"certificate verify failed: certificate {words}", retry=True)] * 12
    async with run_device(server, tmp_path):
        await server.joined()
    (record,) = (record for record in caplog.records if record.levelno >= logging.WARNING)
    assert f"the certificate of the server or of its CA {words}, and this device's clock says" in record.message


def test_backs_off_to_between_15_and_19_minutes():
    backoff = DeviceBackoff()
    pauses = [backoff.next() for _ in range(500)]
    assert max(pauses[:6]) <= 16  # a restarted server gets its devices back soon
    assert 15 * 60 <= min(pauses[12:]) <= max(pauses) <= 19 * 60


async def test_does_not_join_another_job_than_its_folders(server, tmp_path):
    async with run_device(server, tmp_path, job_uid="earlier") as running:
        (await server.sessions.get()).say(server.welcome())
        with pytest.raises(JobReplaced):
            await running


@pytest.mark.parametrize(("name", "differs"), [("app.py", True), ("not_shipped.py", False)])
async def test_asks_for_the_jobs_digests_once_and_reports_in_each_session(server, tmp_path: Path, name, differs):
    (tmp_path / "app.py").write_text("SCALE = 10")
    async with run_device(server, tmp_path, code_check=CodeCheck("app:app", [str(tmp_path)], is_device=True)):
        for is_first in (True, False):
            session = await server.sessions.get()
            assert ("compares_code" in (await session.heard()).hello.features) == is_first
            welcome = server.welcome()
            if is_first:
                welcome.welcome.code[name] = "0" * 64
            session.say(welcome)
            assert (await session.heard()).declare.code_differs == differs
            session.end()
