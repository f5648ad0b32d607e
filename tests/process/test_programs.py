"""Programs with real processes: large questions, crashes, refusals, and the operator's control."""

import asyncio
import contextlib
import json
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import aiohttp
import commands
import pytest

import umbel
from umbel.client.channel.requests import ClientSetup
from umbel.client.privacy.protection import Protection
from umbel.client.protocol.messages import hello
from umbel.job import load, resolve
from umbel.privacy.terms import JobTerms, PrivacyFile
from umbel.programs.answering_code import AnsweringCode
from umbel.programs.answering_member import AnsweringMember
from umbel.runner.directory import RunDirectory
from umbel.runner.identities import Identities
from umbel.server.options import Options
from umbel.server.programs.question_service import QuestionService
from umbel.server.programs.server import ProgramServer
from umbel.wire.credentials import Credentials
from umbel.wire.registry import transport_for
from umbel.wire.tls import client_context
from umbel.wire.transport import Connection

pytestmark = pytest.mark.process

CODE = """
import os, pathlib, signal
import numpy as np
import umbel

def kill_once(mark, pid):  # the leader of the process group is the client or the server
    path = pathlib.Path(__file__).with_name(mark)
    if not path.exists():
        path.touch()
        os.kill(pid, signal.SIGKILL)
        signal.pause()

class App:
    @umbel.question
    def scaled(self, ctx, *, x):
        return {"x": x * ctx.config["factor"]}

    @umbel.question
    def step(self, ctx, *, n):
        if ctx.silo == "b" and n in (1, 2):
            kill_once(f"silo-{n}", os.getpid() if n == 1 else os.getpgrp())
        return {"n": n}

    @umbel.question
    def secret(self, ctx):
        raise umbel.Refusal("NotANumber", "age", "row 7 holds Smith")

app = App()

def small(silos, ctx):
    return silos.sum("scaled", x=np.arange(3))

def large(silos, ctx):
    x = np.arange(1_000_000)
    with ctx.without_journal():
        return {"right": np.array_equal(silos.sum("scaled", x=x)["x"], 7 * x)}

def crashes(silos, ctx):
    total = ctx.state.get("total", 0)
    for n in range(ctx.state.get("next", 0), 6):
        total += silos.sum("step", n=n)["n"]
        if n == 2:
            ctx.save({"total": total, "next": 3})
        if n in (3, 4):
            kill_once(f"server-{n}", os.getpid() if n == 3 else os.getpgrp())
    ctx.write("total.txt", str(total))
    return large(silos, ctx)

def refused(silos, ctx):
    ctx.write("large.txt", str(large(silos, ctx)))
    assert large(silos, ctx)["right"]
    silos.sum("secret")

def endless(silos, ctx):
    pathlib.Path(__file__).with_name("pid").symlink_to(str(os.getpid()))
    while True:
        signal.pause()
"""


def job(folder: Path, program: str, **spec: Any) -> Path:
    silos = [{"name": name, "dataset": name, "config": {"factor": factor}} for name, factor in (("a", 3), ("b", 4))]
    privacy = {"minCohort": 2, "allowSmallCohort": True}
    built = umbel.Job("asked:app", program=f"asked:{program}", silos=silos, privacy=privacy, **spec)
    (folder / "asked.py").write_text(CODE)
    (folder / "job.yaml").write_text(built.yaml())
    return folder / "job.yaml"


def test_a_crash_of_any_process_costs_one_question(tmp_path: Path) -> None:
    output = {"output": {"uri": str(tmp_path / "copy")}}
    run = umbel.run(job(tmp_path, "crashes", server={"transports": ["http"]}, model=output), out=tmp_path / "run")
    assert (run.outcome, run.result) == ("Complete", {"right": True}), run.reason
    assert len([*tmp_path.glob("silo-?"), *tmp_path.glob("server-?")]) == 4
    assert (run.path / "total.txt").read_text() == (tmp_path / "copy/total.txt").read_text() == "30"
    asked = {name: (run.path / f"silos/{name}/state/questions.jsonl").read_text().splitlines() for name in "ab"}
    assert (len(asked["a"]), len(asked["b"])) == (7, 8)
    assert not (run.path / "server/state/program").exists()


def test_a_program_of_one_question_says_that_it_saw_no_gpu(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("UMBEL_GPU_REQUESTED", "1")  # as a silo's agent does
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    printed = commands.umbel_notes("run", job(tmp_path, "small"), "--out", tmp_path / "run")
    assert "the client in a and b did not see the GPU that it requested" in printed


class Served:
    """A server in this process. The observer's certificate acts as the operator's."""

    def __init__(self, manifest: Path) -> None:
        self.job = resolve(load(manifest))
        run = self.run = RunDirectory.create(manifest.parent / "run", manifest, {})
        self.identities = Identities(run, "default", "job", ["a", "b"])
        self.identities.issue()
        run.server_state.mkdir()
        where, paths = "127.0.0.1:0", (run.facts.source,)
        self.options = Options(
            *(run.job, run.server_state, "uid", (f"grpcs://{where}",), run.server_tls, where, where, "umbel.local"),
            *(self.identities.observer, None, run.endpoints, paths),
        )

    def address(self, port: str) -> str:
        return str(json.loads(self.run.endpoints.read_text())[port])

    def result(self) -> Any:
        (path,) = self.run.server_state.rglob("result.json")
        return json.loads(path.read_text())

    async def call(self, method: str, path: str, body: Any = None, port: str = "admin") -> str:
        connector = aiohttp.TCPConnector(ssl=client_context(self.identities.observer_credentials))
        name = self.identities.server_name if port == "admin" else None
        async with (
            aiohttp.ClientSession(connector=connector, raise_for_status=True) as http,
            http.request(method, f"{self.address(port)}/{path}", json=body, server_hostname=name) as response,
        ):
            return await response.text()

    async def until(self, **wanted: Any) -> dict[str, Any]:
        while not wanted.items() <= (status := json.loads(await self.call("GET", "status"))).items():
            assert status["phase"] != "Failed", status
            await asyncio.sleep(0.05)
        return dict(status)

    def dialler(self, silo: str, url: str = "") -> Callable[[], Awaitable[Connection]]:
        url, tls = url or self.address("federation"), self.run.silo(silo) / "tls"
        credentials = Credentials(tls / "tls.crt", tls / "tls.key", tls / "ca.crt")
        return lambda: transport_for(url).connect(url, credentials, self.identities.server_name)

    async def member(self, silo: str, url: str = "") -> str:
        setup = ClientSetup("asked:app", silo, str(self.run.silo_state(silo)), paths=self.options.paths)
        code, approved = AnsweringCode(setup), PrivacyFile(JobTerms.of(self.job))
        return await AnsweringMember(code, approved, self.dialler(silo, url), protection=Protection(silo=silo)).run()

    @contextlib.asynccontextmanager
    async def serving(self, epoch: int = 1) -> AsyncIterator[asyncio.Task[str]]:
        self.run.endpoints.unlink(missing_ok=True)
        task = asyncio.create_task(ProgramServer(self.options, self.job, epoch).serve())
        try:
            while not self.run.endpoints.exists() and not task.done():  # noqa: ASYNC110
                await asyncio.sleep(0.05)
            await self.call("PUT", "members", ["a", "b"])
            yield task
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)


async def test_a_suspended_job_asks_nothing_and_a_refusal_fails_it_without_the_silos_text(tmp_path: Path) -> None:
    served = Served(job(tmp_path, "refused", suspend=True))
    async with served.serving() as server, asyncio.TaskGroup() as tasks:
        members = [tasks.create_task(served.member(silo)) for silo in "ab"]
        await served.until(phase="Suspended", connected=2)
        assert not list(served.run.path.rglob("questions.jsonl"))
        metrics = await served.call("GET", "metrics", port="http")
        assert [line[-3:] for line in metrics.splitlines() if 'phase="Suspended"' in line] == ["1.0"]
        await served.call("POST", "resume")
        status = await served.until(phase="Failed", reason="SiloRefused", round=3, model={})
        assert status["message"] == "a, b refused secret: NotANumber (age)"
        assert status["silos"] == [{"name": n, "state": "Ended", "failure": "Data", "rounds": "All"} for n in "ab"]
        assert await asyncio.gather(server, *members) == ["Failed"] * 3
    assert {path.name for path in served.run.server_state.iterdir()} == {"inquiry.json", "history.jsonl", "silos.json"}
    assert "Smith" not in (served.run.server_state / "inquiry.json").read_text()
    assert "Smith" in (served.run.silo_state("a") / "notices.jsonl").read_text()
    async with served.serving(epoch=2):
        assert (await served.until(phase="Failed"))["message"] == status["message"]


async def test_a_server_that_was_asked_to_stay_keeps_its_outcome_when_it_is_stopped(tmp_path: Path) -> None:
    served = Served(job(tmp_path, "refused"))
    async with served.serving() as server:
        await served.call("GET", "status?stay=true")
        assert await asyncio.gather(*map(served.member, "ab")) == ["Failed"] * 2
        while "handedOver" not in json.loads(await served.call("GET", "status")):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        server.cancel()
        assert await server == "Failed"


@contextlib.asynccontextmanager
async def cutting(url: str, most: int) -> AsyncIterator[str]:
    """Yields an address for ``url``, whose every connection ends after ``most`` bytes in one direction."""

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        left = most
        with contextlib.suppress(ConnectionError), contextlib.closing(writer):
            while left and (data := await reader.read(min(left, 1 << 16))):
                left -= len(data)
                writer.write(data)
                await writer.drain()

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError), contextlib.closing(writer):
            back, onward = await asyncio.open_connection("127.0.0.1", int(url.rpartition(":")[2]))
            await asyncio.gather(forward(reader, onward), forward(back, writer))

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        relays.append(asyncio.create_task(relay(reader, writer)))

    relays: list[asyncio.Task[None]] = []
    async with await asyncio.start_server(accept, "127.0.0.1", 0) as server:
        try:
            yield f"grpcs://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        finally:
            for task in relays:
                task.cancel()
            await asyncio.gather(*relays, return_exceptions=True)


async def test_a_payload_and_an_answer_of_8_mb_get_through_connections_that_end_after_6(tmp_path: Path) -> None:
    served = Served(job(tmp_path, "large"))
    async with served.serving(), cutting(served.address("federation"), 6_000_000) as url:
        assert await asyncio.gather(served.member("a", url), served.member("b")) == ["Complete"] * 2
    assert served.result() == {"right": True}


async def test_a_small_question_takes_one_round_trip(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The session alone carries it."""
    for transfer in ("get_model", "put_update"):
        monkeypatch.delattr(QuestionService, transfer)
    served = Served(job(tmp_path, "small"))
    async with served.serving():
        await asyncio.gather(served.member("a"), served.member("b"))
    assert served.result() == {"x": [0, 7, 14]}


async def test_a_client_that_only_trains_is_refused_and_an_endless_program_is_stopped(tmp_path: Path) -> None:
    served = Served(job(tmp_path, "endless"))
    async with served.serving():
        async with contextlib.AsyncExitStack() as stack:
            connection = await served.dialler("a")()
            stack.push_async_callback(connection.close)
            session = await connection.session()
            await session.send(hello())
            (message,) = [it async for it in session]
        assert message.refused.permanent
        assert "--privacy" in message.refused.message
        while not (tmp_path / "pid").is_symlink():  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        await served.call("PUT", "spec", {"activeDeadlineSeconds": 1})
        await served.until(phase="Failed", reason="DeadlineExceeded")
        with pytest.raises(ProcessLookupError):
            os.kill(int((tmp_path / "pid").readlink().name), 0)
