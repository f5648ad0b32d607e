"""The client in C as a device of a pool, against a scripted server: when it connects, and what it keeps on disk."""

import asyncio
import contextlib
import os
import resource
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from example_jobs.device_lives import BOUNDED, UNBOUNDED, live
from example_jobs.fleet import pool_spec
from example_jobs.mixed import EXAMPLE, SANITIZERS, build
from manifests import job_manifest
from process.harness import wait_for

from umbel.conformance import participations, runner, scenario, suite
from umbel.conformance.played_server import PlayedSession
from umbel.conformance.scenario import Scenario
from umbel.job import parse, resolve
from umbel.wire import pki
from umbel.wire import umbel_pb2 as pb

pytestmark = [pytest.mark.process, pytest.mark.system]
ROWS = f"0 {' '.join(['1'] * 64)}\n1 {' '.join(['9'] * 64)}\n" * 50
QUIET_SECONDS = 2.0


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build(tmp_path_factory.mktemp("c") / "source")


class Bench:
    """Runs the client as `umbel conformance` does. Its output goes through a pipe, which no file size limit affects."""

    def __init__(self, program: Path, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.folder = folder
        self.data, self.out, self.state, self.metered = (folder / name for name in ("data", "out", "state", "metered"))
        self.data.write_text(ROWS)
        self.more_options = folder / "options"  # read at each start
        self.more_options.touch()
        self._program = program
        self._monkeypatch = monkeypatch

    async def play(self, script: suite.Play, *options: str) -> None:
        self._monkeypatch.setitem(suite.CHECKS, "script", suite.Check(script, ""))
        job = resolve(parse(job_manifest("c-client", pool_spec(updates=3, rounds=3, rest=86_400))))
        command = [
            *("bash", "-c", 'trap "" XFSZ; exec "$@" $(cat "$0") 2> >(cat)', self.more_options, self._program),
            *("--server", "{url}", "--server-name", "{name}", "--tls", "{tls}", "--data", self.data, "--out", self.out),
            *("--state", self.state, "--power", self.folder, "--metered", self.metered, *options),
        ]
        candidate = runner.Candidate(list(map(str, command)), "https", 60.0, "device")
        (result,) = [result async for result in runner.run(job, EXAMPLE, self.folder, candidate, ["script"])]
        assert not result.fault

    def offer_job(self, stage: Scenario, uid: str) -> None:
        self._monkeypatch.setattr(scenario, "UID", uid)
        self._monkeypatch.setattr(stage.server, "_uid", uid)

    @property
    def log(self) -> str:
        return (self.folder / "script/output").read_text()

    async def wait_for_log(self, text: str) -> None:
        await asyncio.to_thread(wait_for, lambda: text in self.log, f"{text!r} in the log")


@pytest.fixture
def bench(program: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Bench:
    return Bench(program, tmp_path, monkeypatch)


async def join_bounded_job(stage: Scenario) -> tuple[PlayedSession, int]:
    """Returns the session, and how many of its two participations the device has left."""
    session = await stage.session()
    hello = (await stage.message(session, "hello")).hello
    return session, (await stage.welcome(session, hello, noise_json=participations.TERMS.text)).participations_left


async def expect_to_leave_after_welcome(stage: Scenario) -> None:
    with pytest.raises(scenario.ClientFault, match=r"ended the session instead of sending declare|process exited"):
        await stage.join()


async def finish_job(stage: Scenario, session: PlayedSession) -> None:
    session.send(stage.finished())
    await stage.message(session, "stored")


async def exit_code(stage: Scenario) -> int:
    return await asyncio.wait_for(stage.process.wait(), stage.patience)


def limit_file_size(stage: Scenario, size: int) -> None:
    """With 0, every write to a file fails, as on a full disk."""
    resource.prlimit(stage.process.pid, resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))


async def test_it_connects_only_while_it_is_eligible_and_has_data(bench: Bench) -> None:
    bench.metered.touch()
    bench.data.unlink()

    async def script(stage: Scenario) -> None:
        await bench.wait_for_log("not eligible: the connection is metered")
        bench.metered.unlink()
        await bench.wait_for_log("data: cannot be read; waiting without a connection")
        assert stage.server.sessions.empty()
        bench.data.write_text(ROWS)
        session = await stage.join()
        bench.metered.touch()
        assert await stage.within(session.messages.get(), "the end of the session") is None
        assert not await stage.happens(stage.server.sessions.get(), QUIET_SECONDS)
        bench.metered.unlink()
        await stage.round(await stage.join(), 1)

    await bench.play(script)


async def test_a_restart_does_not_end_its_rest(bench: Bench) -> None:
    async def script(stage: Scenario) -> None:
        (await stage.join()).refuse("COME_BACK", 86_400)
        await bench.wait_for_log("back in")
        await stage.restart()
        await asyncio.to_thread(wait_for, lambda: bench.log.count("back in 86") == 2, "the rest to continue")
        assert not await stage.happens(stage.server.sessions.get(), QUIET_SECONDS)
        (bench.state / "rest").write_text("0 86400")  # as if its clock had been corrected
        await stage.join()

    await bench.play(script)


async def join_with_rest(stage: Scenario, epoch: int = 1) -> PlayedSession:
    session = await stage.session()
    await stage.welcome(session, (await stage.message(session, "hello")).hello, epoch=epoch, rest_seconds=86_400)
    return session


@pytest.mark.parametrize("cause", ["not eligible", "broken session"])
async def test_it_rests_if_it_leaves_before_its_round_has_closed(bench: Bench, cause: str) -> None:
    async def script(stage: Scenario) -> None:
        session = await join_with_rest(stage)
        await stage.round(session, 1)
        if cause == "not eligible":
            bench.metered.touch()
        else:
            session.end()
        await bench.wait_for_log("back in 86")

    await bench.play(script)


@pytest.mark.parametrize("then", ["the task is repeated", "another task comes", "the server has restarted"])
async def test_after_a_broken_session_it_returns_only_for_its_open_task(bench: Bench, then: str) -> None:
    async def script(stage: Scenario) -> None:
        session = await join_with_rest(stage)
        stage.give(session, 1)
        session.refuse("COME_BACK", 0.01)  # it arrives during the training
        if then == "the server has restarted":
            with pytest.raises(scenario.ClientFault, match="ended the session instead of sending declare"):
                await join_with_rest(stage, epoch=2)
        elif then == "another task comes":
            stage.give(await join_with_rest(stage), 2)
        else:
            await stage.round(await join_with_rest(stage), 1)
        await bench.wait_for_log("back in 86")
        assert stage.server.updates.empty()
        assert (bench.state / "rest").read_text().split()[1] == "86400.000"

    await bench.play(script, "--pause", "200")


async def test_a_repeated_task_is_counted_again_once_its_result_is_accepted(bench: Bench) -> None:
    async def script(stage: Scenario) -> None:
        session, _ = await join_bounded_job(stage)
        stage.give(session, 1)
        session.refuse("COME_BACK", 0.01)  # it arrives during the training
        for expected in (1, 1):
            session, left = await join_bounded_job(stage)
            assert left == expected
            await stage.round(session, 1)
            session.end()
        assert (await join_bounded_job(stage))[1] == 0

    await bench.play(script, "--pause", "200")


class LivingDevice:
    """The client as `device_lives` drives it."""

    def __init__(self, bench: Bench, stage: Scenario) -> None:
        self._bench = bench
        self._stage = stage

    async def start(self, jobs: str | None) -> None:
        await self.stop()
        self._bench.more_options.write_text(f"--jobs {jobs}" if jobs else "")
        await self._stage.restart()

    async def stop(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._stage.process.pid, signal.SIGKILL)
        await self._stage.process.wait()

    async def join(self, uid: str, noise: str = BOUNDED) -> PlayedSession | None:
        """Returns the session in which the device has declared itself, or None if it stays out of the job."""
        stage = self._stage
        self._bench.offer_job(stage, uid)
        for _ in range(2):
            with contextlib.suppress(scenario.ClientFault):  # it has exited, or the session is of an earlier process
                session = await stage.session()
                hello = (await stage.message(session, "hello")).hello
                stage.send_welcome(session, hello, noise_json=noise)
                if await session.messages.get():
                    return session
                if self._bench.log.endswith("waiting for the next job\n"):
                    break
        return None

    async def train(self, uid: str, round_: int, noise: str = BOUNDED, *, answers: bool = True) -> bool:
        session = await self.join(uid, noise)
        if session is None:
            return False
        try:
            self._stage.give(session, round_)
            update = await self._stage.update(session, round_)
            if not answers:
                session.end()
            update.answer.set_result(scenario.ACCEPTED if answers else pb.Ack(code=pb.TRY_AGAIN))
        except scenario.ClientFault as fault:
            if "sent decline instead of an update" not in str(fault):
                raise
            return False
        finally:
            session.end()
        return True


@pytest.mark.parametrize("seed", range(8))
async def test_no_sequence_of_events_exceeds_the_approved_budgets(bench: Bench, seed: int) -> None:
    await bench.play(lambda stage: live(LivingDevice(bench, stage), bench.state, seed, steps=10))


@pytest.mark.parametrize("noise", [BOUNDED, UNBOUNDED])
async def test_an_unconfirmed_result_is_charged_again_in_a_new_session(bench: Bench, noise: str) -> None:
    async def script(stage: Scenario) -> None:
        device = LivingDevice(bench, stage)
        assert [await device.train("a", 1, noise, answers=False) for _ in range(3)] == [True, True, False]

    await bench.play(script)


@pytest.mark.parametrize("name", ["participations", "participations.copy"])
async def test_an_older_file_lowers_no_count(bench: Bench, name: str) -> None:
    async def script(stage: Scenario) -> None:
        device = LivingDevice(bench, stage)
        assert await device.train("a", 1)
        older = (bench.state / name).read_bytes()
        await device.start("2")
        assert [await device.train("a", 2), await device.train("b", 1)] == [True, True]
        await device.stop()
        (bench.state / name).write_bytes(older)
        await device.start("2")
        assert [await device.train(uid, 3) for uid in "abc"] == [False, True, False]

    await bench.play(script)


async def test_only_a_higher_number_of_jobs_approves_another_budget(bench: Bench) -> None:
    async def script(stage: Scenario) -> None:
        device = LivingDevice(bench, stage)
        assert await device.train("a", 1)
        await device.stop()
        (bench.state / "participations.copy").unlink()  # as in the state of an earlier release
        for jobs, is_approved in ((None, False), ("all", False), ("2", True)):
            await device.start(jobs)
            assert await device.train("b", 1) == is_approved
        assert "to approve that cost, set --jobs 2" in bench.log

    await bench.play(script)


async def test_a_full_disk_loses_neither_the_count_nor_the_model(bench: Bench) -> None:
    bench.out.write_bytes(b"the previous model")

    async def script(stage: Scenario) -> None:
        session, _ = await join_bounded_job(stage)
        await stage.round(session, 1)
        limit_file_size(stage, 0)
        stage.give(session, 2)
        assert (await stage.message(session, "decline")).decline.reason == pb.DECLINE_ERROR
        session.send(stage.finished())
        assert await asyncio.wait_for(session.messages.get(), stage.patience) is None  # no Stored
        assert await exit_code(stage) == 2
        assert bench.out.read_bytes() == b"the previous model"
        await stage.restart()
        session, left = await join_bounded_job(stage)
        assert left == 1
        await finish_job(stage, session)
        assert bench.out.read_bytes() == bytes(2600)  # the initial model: 650 zeros in float32

    await bench.play(script)


async def test_it_follows_only_as_many_jobs_as_it_may(bench: Bench) -> None:
    async def script(stage: Scenario) -> None:
        session, _ = await join_bounded_job(stage)
        await stage.round(session, 1)
        await finish_job(stage, session)
        for _ in range(2):
            await expect_to_leave_after_welcome(stage)
        assert bench.log.count("has finished the job; waiting for the next job") == 1
        bench.offer_job(stage, "second")
        session, left = await join_bounded_job(stage)
        assert left == 2
        await stage.round(session, 1)
        await stage.restart()
        bench.offer_job(stage, "third")  # the second job has not ended, but it counts
        await expect_to_leave_after_welcome(stage)
        assert await exit_code(stage) == 0

    await bench.play(script, "--jobs", "2")


async def test_a_job_that_fails_without_a_task_is_not_counted(bench: Bench) -> None:
    async def script(stage: Scenario) -> None:
        (await stage.join()).send(pb.ServerMessage(finished=pb.Finished(outcome="Failed")))
        await expect_to_leave_after_welcome(stage)
        bench.offer_job(stage, "second")
        await finish_job(stage, await stage.join())
        assert await exit_code(stage) == 0

    await bench.play(script, "--jobs", "1")


async def test_without_jobs_another_job_gives_it_no_new_budget(bench: Bench) -> None:
    async def script(stage: Scenario) -> None:
        (await stage.join()).end()
        bench.offer_job(stage, "second")
        await expect_to_leave_after_welcome(stage)
        assert await exit_code(stage) == 2

    await bench.play(script)


async def test_it_skips_a_job_with_other_tensors(bench: Bench) -> None:
    async def script(stage: Scenario) -> None:
        for _ in range(2):
            session = await stage.greeted()
            session.send(pb.ServerMessage(welcome=pb.Welcome(job="default/other", job_uid="other")))
            assert await stage.within(session.messages.get(), "the end of the session") is None
        await finish_job(stage, await stage.join())  # the skipped job has not used up --jobs 1
        assert await exit_code(stage) == 0
        assert bench.log.count("its model is not softmax regression") == 1

    await bench.play(script, "--jobs", "1")


@pytest.mark.parametrize(("padding", "cause"), [(0, "its model is not softmax"), (70_000, "its Welcome is larger")])
async def test_while_it_waits_for_another_job_it_asks_only_for_the_uid(bench: Bench, padding: int, cause: str) -> None:
    async def answer(stage: Scenario, uid: str) -> bool:
        """Plays a server with an unsuitable job. Returns whether the device has asked only for the uid."""
        session = await stage.session()
        uid_only = "job-uid-only" in (await stage.message(session, "hello")).hello.features
        whole = pb.Welcome(job="default/other", job_uid=uid, config_json=" " * padding)
        session.send(pb.ServerMessage(welcome=pb.Welcome(job_uid=uid) if uid_only else whole))
        assert await stage.within(session.messages.get(), "the end of the session") is None
        return uid_only

    async def script(stage: Scenario) -> None:
        expected = [False, True, False, True] if padding else [False, True, True]
        assert [await answer(stage, "other") for _ in expected] == expected
        assert await answer(stage, scenario.UID)
        await finish_job(stage, await stage.join())
        assert await exit_code(stage) == 0
        assert bench.log.count(cause) == 1

    await bench.play(script, "--jobs", "1")


def start_offline(program: Path, folder: Path, *options: str | Path) -> subprocess.Popen[str]:
    """Starts a device without data, which therefore never connects. Its credentials are in ``folder/tls``."""
    command = [program, "--server", "https://127.0.0.1:1", "--server-name", "x", "--tls", folder / "tls"]
    files = ["--data", folder / "no-data", "--out", folder / "out", "--power", folder]
    return subprocess.Popen([*command, *files, *options], stderr=subprocess.PIPE, text=True)


def first_line(process: subprocess.Popen[str]) -> str:
    with process:
        assert process.stderr is not None
        line = process.stderr.readline()
        process.kill()
    return line


@pytest.fixture
def authority(tmp_path: Path) -> pki.Authority:
    made = pki.Authority.create(tmp_path / "ca")
    made.issue(tmp_path / "tls", pki.pool_id("umbel.local", "phones"))
    return made


@pytest.mark.parametrize(
    "damage",
    [Path.unlink, lambda path: path.write_bytes(b""), lambda path: path.write_bytes(bytes(21) + path.read_bytes())],
    ids=["deleted", "emptied", "changed"],
)
@pytest.mark.usefixtures("authority")
def test_a_damaged_count_is_never_reset(program: Path, tmp_path: Path, damage: Callable[[Path], object]) -> None:
    state = tmp_path / "state"
    assert "waiting without a connection" in first_line(start_offline(program, tmp_path, "--state", state))
    damage(state / "participations")
    for _ in range(2):
        with start_offline(program, tmp_path, "--state", state) as process:
            assert "`participations` is missing or damaged" in process.communicate(timeout=60)[1]
        assert process.returncode == 2


@pytest.mark.parametrize(
    ("name", "fault"), [("jobs.json", "has the counts of `umbel client`"), ("participations.copy", "damaged")]
)
@pytest.mark.usefixtures("authority")
def test_it_stops_at_counts_that_it_cannot_read(program: Path, tmp_path: Path, name: str, fault: str) -> None:
    state = tmp_path / "state"
    first_line(start_offline(program, tmp_path, "--state", state))
    (state / name).write_text("{}")
    assert fault in first_line(start_offline(program, tmp_path, "--state", state))


@pytest.mark.usefixtures("authority")
def test_two_clients_cannot_share_a_state(program: Path, tmp_path: Path) -> None:
    with start_offline(program, tmp_path, "--state", tmp_path / "state") as first:
        try:
            assert first.stderr is not None
            assert first.stderr.readline()
            assert "another client" in first_line(start_offline(program, tmp_path, "--state", tmp_path / "state"))
        finally:
            first.kill()


def test_an_expired_certificate_is_named(program: Path, tmp_path: Path, authority: pki.Authority) -> None:
    authority.issue(tmp_path / "tls", pki.pool_id("umbel.local", "phones"), hours=-0.01)
    assert "tls.crt: the pool's certificate has expired; " in first_line(start_offline(program, tmp_path))


def test_a_wrong_jobs_option_is_named(program: Path, tmp_path: Path, authority: pki.Authority) -> None:
    def error_of(jobs: str) -> str:
        return first_line(start_offline(program, tmp_path, "--jobs", jobs))

    for jobs in ("0", "-1", "2x", "", "4097"):
        assert error_of(jobs) == "--jobs: has to be a number from 1 to 4096, or all\n"
    assert error_of("all").startswith("--jobs: needs --state")
    authority.issue(tmp_path / "tls", pki.silo_id("umbel.local", "hospital"))
    assert error_of("2").startswith("--jobs: is only for a device of a pool")


def test_its_pauses_grow_to_between_15_and_20_minutes(program: Path, tmp_path: Path) -> None:
    objects = [path for path in program.parent.glob("*.o") if path.stem not in ("main", "waiting")]
    source = Path(__file__).with_name("c") / "pauses.c"
    command = ["cc", *SANITIZERS, "-I", program.parent, "-o", tmp_path / "pauses", source, *objects]
    subprocess.run([*command, "-lcurl", "-lcrypto", "-lm"], check=True)
    seconds = [int(line) / 1000 for line in subprocess.check_output([tmp_path / "pauses"]).split()]
    assert sum(seconds[:6]) < 32  # it is back soon after a restart of the server
    assert 15 * 60 < min(seconds[12:]) < max(seconds[12:]) < 20 * 60
