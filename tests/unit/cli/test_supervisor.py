"""The supervisor over stand-in processes: which are started, which are restarted, and how a run ends."""

import asyncio
import os
import signal
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pytest

from umbel.runner import processes, restarts, supervisor
from umbel.runner.background import in_background
from umbel.runner.directory import RunDirectory
from umbel.runner.identities import Identities
from umbel.runner.processes import CommandLines
from umbel.runner.progress import QuietPresenter
from umbel.runner.supervisor import RunResult, Supervisor
from umbel.status.decoder import decode_status

# A server that is ready at once, on a port that does not answer /status. The test's own code follows.
READY = """
import json, os, pathlib, signal, sys, time
endpoints = pathlib.Path({endpoints!r})
temporary = endpoints.with_suffix(".new")
temporary.write_text(json.dumps(
    {{"federation": "grpcs://127.0.0.1:4711", "admin": "https://127.0.0.1:9", "pid": os.getpid()}}))
temporary.replace(endpoints)
"""
WAIT = "import signal; signal.sigwait({signal.SIGUSR1})"


@pytest.fixture
def run(tmp_path: Path) -> RunDirectory:
    manifest = tmp_path / "job.yaml"
    manifest.write_text("kind: FederatedJob\n")
    directory = RunDirectory.create(tmp_path / "run", manifest, {"ct": tmp_path})
    (directory.path / "server").mkdir()
    return directory


class Stage:
    """Starts ``python -c`` in place of the real commands and remembers their command lines."""

    def __init__(self, run: RunDirectory, monkeypatch: pytest.MonkeyPatch, *, server: str, client: str) -> None:
        self.run = run
        self.server = READY.format(endpoints=str(run.endpoints)) + server
        self.client = client
        self.started: list[list[str]] = []
        self.processes: list[asyncio.subprocess.Process] = []
        self.on_start: Callable[[list[str]], None] = lambda _: None
        monkeypatch.setattr(processes, "start", self.start)

    async def start(self, arguments: Sequence[str], log: Path, *_: object) -> asyncio.subprocess.Process:
        self.started.append(list(arguments))
        code = self.server if arguments[0] == "server" else self.client
        log.parent.mkdir(parents=True, exist_ok=True)
        with log.open("ab") as output:
            process = await asyncio.create_subprocess_exec(
                sys.executable, "-c", code, stdout=output, stderr=output, process_group=0
            )
        self.processes.append(process)
        self.on_start(self.started[-1])
        return process

    def supervisor(self, silos: int = 3, quorum: int = 2, deadline: float = 3600, **more: Any) -> Supervisor:
        names = {f"s{n}": "ct" for n in range(silos)}
        identities = Identities(self.run, "default", "digits", list(names))
        commands = CommandLines(self.run, identities, defaultdict(lambda: "client:app"))
        return Supervisor(
            commands, identities, names, quorum=quorum, port=0, presenter=QuietPresenter(), deadline=deadline, **more
        )

    async def play(self, silos: int = 3, quorum: int = 2) -> RunResult:
        result = await self.supervisor(silos, quorum).run()
        assert all(p.returncode is not None for p in self.processes), "somebody outlived the run"
        return result

    def of(self, kind: str) -> list[list[str]]:
        return [a for a in self.started if a[0] == kind]


def until(path: Path) -> str:
    """Code that waits for a file."""
    return f"\nimport pathlib, time\nwhile not pathlib.Path({str(path)!r}).exists(): time.sleep(0.01)\n"


async def test_complete_when_the_server_says_so(run: RunDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    all_there = run.path / "all"
    stage = Stage(run, monkeypatch, server=until(all_there), client="pass")

    def note(_: list[str]) -> None:
        if len(stage.of("client")) == 3:
            all_there.touch()

    stage.on_start = note
    result = await stage.play()
    assert result.outcome == "Complete"
    assert len(stage.of("server")) == 1
    for command in stage.of("client"):
        assert command[command.index("--server") + 1] == "grpcs://127.0.0.1:4711"
        assert command[command.index("--data") + 1] == str(run.path.parent)


@pytest.mark.parametrize(("phase", "code", "reason"), [("Complete", 0, "Done"), ("Failed", 1, "Done: as stored")])
async def test_the_result_has_the_stored_status_although_no_poll_has_seen_it(
    run: RunDirectory, monkeypatch: pytest.MonkeyPatch, phase: str, code: int, reason: str
) -> None:
    best = {"round": 9, "digest": "sha256:9", "path": "best", "metric": "loss", "value": 0.5}
    model = {"round": 10, "digest": "sha256:10", "path": "last", "best": best}
    stored = {"phase": phase, "reason": "Done", "message": "as stored", "round": 10, "model": model}
    path = str(run.endpoints.with_name("final-status.json"))
    server = f"pathlib.Path({path!r}).write_text(json.dumps({stored!r})); sys.exit({code})"
    result = await Stage(run, monkeypatch, server=server, client="pass").play()
    assert result.status is not None
    assert (result.outcome, result.reason, result.status.round) == (phase, reason, 10)
    assert result.status.model.best.round == 9


async def test_a_slow_preflight_is_announced(run: RunDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    notes: list[str] = []
    monkeypatch.setattr(QuietPresenter, "note", lambda _, text: notes.append(text))
    monkeypatch.setattr(supervisor, "SLOW_START_SECONDS", 0)
    watcher = Stage(run, monkeypatch, server="", client="").supervisor()
    watcher._ready.set()
    watcher._status = decode_status({"phase": "Gathering", "reason": "Preflight", "message": "1 of 3 are testing"})
    await watcher._note_slow_start()
    assert notes == ["round 1 waits for the preflight: 1 of 3 are testing"]


async def test_an_earlier_servers_stored_status_is_ignored(run: RunDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    run.endpoints.with_name("final-status.json").write_text('{"phase": "Failed", "round": 3}')
    assert (await Stage(run, monkeypatch, server="pass", client="pass").play()).status is None


async def test_failed_brings_the_servers_last_word(run: RunDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    stage = Stage(run, monkeypatch, server="print('umbel: Diverged: not finite'); sys.exit(1)", client="pass")
    assert await stage.play() == RunResult("Failed", "Diverged: not finite", None)


async def test_a_bad_configuration_ends_it_at_once(run: RunDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    stage = Stage(run, monkeypatch, server="print('umbel: spec.app.client: no module x'); sys.exit(2)", client=WAIT)
    assert await stage.play() == RunResult("Misconfigured", "spec.app.client: no module x", None)
    assert len(stage.of("server")) == 1


async def test_a_killed_server_is_started_again_on_its_port(run: RunDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(restarts, "PAUSES", (0.0,) * 5)
    met = run.path / "met"
    server = f"""
if pathlib.Path({str(met)!r}).exists(): sys.exit(0)
{until(met)}
os.kill(os.getpid(), signal.SIGKILL)
"""
    stage = Stage(run, monkeypatch, server=server, client="pass")

    def note(arguments: list[str]) -> None:
        if arguments[0] == "client":
            met.touch()

    stage.on_start = note
    assert (await stage.play()).outcome == "Complete"
    listened = [command[command.index("--listen") + 1] for command in stage.of("server")]
    assert len(listened) == 2
    assert listened[1] == "grpcs://127.0.0.1:4711"


async def test_a_server_that_dies_six_times_fails_the_job(run: RunDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(restarts, "PAUSES", (0.0,) * 5)
    monkeypatch.setattr("umbel.runner.supervisor.STORE_SECONDS", None)  # waiting for the clients would never end
    stage = Stage(run, monkeypatch, server="sys.exit(3)", client=WAIT)
    result = await stage.play()
    assert result.outcome == "Failed"
    assert result.reason.startswith("ServerLost: the server ended with exit code 3, after 5 restarts")
    assert len(stage.of("server")) == 6


async def test_too_few_silos_end_the_job_and_the_server(run: RunDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    client = "import sys; print('umbel: client:app: no such module'); sys.exit(2)"
    stage = Stage(run, monkeypatch, server=WAIT, client=client)
    result = await stage.play(silos=3, quorum=2)
    assert result.outcome == "Failed"
    assert result.reason.startswith("TooFewSilos: 1 of 3 silos") or result.reason.startswith("TooFewSilos: 0 of 3")
    assert "client:app: no such module" in result.reason
    assert stage.processes[0].returncode == -signal.SIGTERM


async def test_a_test_silo_does_not_fill_the_quorum(run: RunDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    stage = Stage(run, monkeypatch, server=WAIT, client="import sys; sys.exit(2)")
    result = await stage.supervisor(silos=3, quorum=2, outside_quorum=["s2"]).run()
    assert result.reason.startswith(("TooFewSilos: 1 of 2 silos", "TooFewSilos: 0 of 2 silos"))


def signal_when_all_run(stage: Stage, number: signal.Signals) -> None:
    """Signals this process once the server and three clients have been started."""

    def send(_: list[str]) -> None:
        if len(stage.started) == 4:
            os.kill(os.getpid(), number)

    stage.on_start = send


async def test_ctrl_c_ends_everybody_with_term(run: RunDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    stage = Stage(run, monkeypatch, server=WAIT, client=WAIT)

    signal_when_all_run(stage, signal.SIGINT)
    assert (await stage.play()).outcome == "Stopped"
    assert {p.returncode for p in stage.processes} == {-signal.SIGTERM}


async def test_a_process_that_ignores_term_is_killed(run: RunDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervisor, "STOP_SECONDS", 0.0)
    deaf = "import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN);" + WAIT
    stage = Stage(run, monkeypatch, server=deaf, client=deaf)

    signal_when_all_run(stage, signal.SIGTERM)
    assert (await stage.play()).outcome == "Stopped"


async def test_ctrl_c_in_a_notebook_ends_everybody(run: RunDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    """A notebook has an event loop in the main thread, as this test has."""
    stage = Stage(run, monkeypatch, server=WAIT, client=WAIT)

    signal_when_all_run(stage, signal.SIGINT)
    before = signal.getsignal(signal.SIGINT)
    assert in_background(stage.supervisor).outcome == "Stopped"
    assert [p.returncode for p in stage.processes] == [-signal.SIGTERM] * 4
    assert signal.getsignal(signal.SIGINT) is before


async def test_a_run_in_a_thread_ends_as_any_other(run: RunDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    stage = Stage(run, monkeypatch, server="print('umbel: Diverged: not finite'); sys.exit(1)", client="pass")
    result = await asyncio.to_thread(in_background, stage.supervisor)
    assert result == RunResult("Failed", "Diverged: not finite", None)


def test_a_fault_of_the_supervisor_reaches_the_caller() -> None:
    def broken() -> Supervisor:
        raise OSError("no room for certificates")

    with pytest.raises(OSError, match="no room for certificates"):
        in_background(broken)


def test_nobody_outlives_a_killed_supervisor(tmp_path: Path) -> None:
    child = "from umbel.common.processes import lifeline; lifeline.hold(); print('up', flush=True)"
    child += "; import signal; signal.pause()"
    (tmp_path / "child.py").write_text(child)
    parent = """
import asyncio
from umbel.runner import processes
from umbel.runner.forking.servers import ForkServers

async def supervise():
    child = await processes.start([], None, False, ForkServers())
    await child.wait()

processes.MODULE = "child"
asyncio.run(supervise())
"""
    with subprocess.Popen([sys.executable, "-c", parent], stdout=subprocess.PIPE, cwd=tmp_path) as started:
        assert started.stdout is not None
        assert started.stdout.readline() == b"up\n"
        started.kill()
        assert started.stdout.read() == b"", "the pipe closes when the child is gone"


def test_children_have_one_thread_each() -> None:
    surroundings = processes.environment()
    assert {surroundings[name] for name in ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS")} == {"1"}


def test_the_last_line_of_a_log_is_the_last_that_says_something(tmp_path: Path) -> None:
    log = tmp_path / "log"
    assert processes.last_line(log) == ""
    log.write_text("one\ntwo\n\n")
    assert processes.last_line(log) == "two"


async def test_a_server_that_outlives_the_deadline_is_ended(run: RunDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("umbel.runner.supervisor.OVERDUE_SECONDS", 0.0)
    stage = Stage(run, monkeypatch, server=WAIT, client=WAIT)
    result = await stage.supervisor(deadline=0.01).run()
    assert (result.outcome, result.reason.partition(":")[0]) == ("Failed", "DeadlineExceeded")
    assert all(process.returncode is not None for process in stage.processes)


async def test_a_run_says_what_it_waits_for_if_the_server_is_slow_to_start(
    run: RunDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "SLOW_START_SECONDS", 0.0)
    stage, notes = Stage(run, monkeypatch, server="", client=WAIT), []
    stage.server, watching = WAIT, stage.supervisor()
    monkeypatch.setattr(QuietPresenter, "note", lambda _, text: (notes.append(text), watching.interrupt()))
    assert (await watching.run()).outcome == "Stopped"
    assert "waiting for the job's code to create the initial model" in notes[0]
