"""What a client tells about a failure of the user's code, with real processes for that code."""

import json
from pathlib import Path

import numpy as np
import pytest

from umbel.client.channel.process import CodeFault, Process
from umbel.client.channel.requests import ClientSetup
from umbel.client.connection import giving_up
from umbel.client.protocol.running_task import RunningTask
from umbel.client.reporting import ending
from umbel.client.work.user_code import UserCode
from umbel.common.contracts.failure_report import Failure
from umbel.core.questions.packing import pack
from umbel.programs.answering_code import AnsweringCode, FailedQuestion
from umbel.wire import failures
from umbel.wire import umbel_pb2 as pb

from .fakes import FakeServer

pytestmark = pytest.mark.process

SOURCE = """\
import os, signal, umbel

class App(umbel.Client):
    def num_examples(self, ctx):
        return 0 if ctx.silo == "empty" else 20

    def fit(self, parameters, ctx):
        if ctx.round == 1:
            {}["patient-4711"]
        if ctx.round == 2:
            bytearray(1 << 62)
        if ctx.round in (3, 4):
            os.kill(os.getpid(), signal.SIGKILL if ctx.round == 3 else signal.SIGABRT)

class Questions:
    @umbel.question
    def count(self, ctx):
        {}["patient-4711"]

app, questions = App(), Questions()
"""


def setup(folder: Path, client: str = "study:app", silo: str = "a", source: str = SOURCE, **more: bool) -> ClientSetup:
    (folder / "study.py").write_text(source)
    return ClientSetup(client, silo, str(folder), paths=(str(folder),), **more)


@pytest.mark.parametrize("shares", [False, True])
async def test_a_decline_has_the_reason_and_only_if_allowed_the_line(tmp_path: Path, shares: bool) -> None:
    server = FakeServer({"w": np.zeros(1, np.float32)})
    code = UserCode(Process(setup(tmp_path)), tmp_path, shares_exceptions=shares)
    try:
        await code.begin()
        await code.join(server.welcome().welcome)
        tasks = [
            server.task(1, phase=pb.EVALUATE),
            *(server.task(round_) for round_ in (1, 2, 5, 3, 4)[: 3 + 2 * shares]),
        ]
        declines = [await code.perform(RunningTask(task.task, deadline=0)) for task in tasks]
    finally:
        await code.close()
    expected = [
        Failure("Code", "KeyError in study.py, line 9"),
        Failure("Memory", "MemoryError in study.py, line 11"),
        Failure("Code", "ReturnError"),
        *[Failure("Memory"), Failure("Code")] * shares,
    ]
    told = [failures.from_message(decline.failure) for decline in declines]
    assert told == [None, *(it if shares else Failure(it.reason) for it in expected)], "`evaluate` is optional"


@pytest.mark.parametrize(
    ("silo", "source", "expected"),
    [
        ("empty", SOURCE, Failure("Data")),
        ("a", "\nimport missing_library", Failure("Code", "ModuleNotFoundError in study.py, line 2")),
        ("a", "\n\ndef (", Failure("Code", "SyntaxError in study.py, line 3")),
    ],
    ids=["no rows", "import", "syntax"],
)
async def test_why_a_client_cannot_take_part(tmp_path: Path, silo: str, source: str, expected: Failure) -> None:
    code = UserCode(Process(setup(tmp_path, silo=silo, source=source)), tmp_path)

    async def join() -> None:
        await code.begin()
        await code.join(FakeServer({"w": np.zeros(1, np.float32)}).welcome().welcome)

    with pytest.raises(CodeFault) as raised:
        await join()
    await code.close()
    assert raised.value.why == expected


@pytest.mark.parametrize(("shares", "exception"), [(False, "KeyError"), (True, "KeyError in study.py, line 18")])
async def test_a_question_that_raises_always_tells_the_type(tmp_path: Path, shares: bool, exception: str) -> None:
    code = AnsweringCode(setup(tmp_path, "study:questions", shares_exceptions=shares))
    try:
        await code.begin()
        refusal = await code.answer("uid", "count", pack({}))
    finally:
        await code.close()
    assert isinstance(refusal, FailedQuestion)
    assert refusal.why == Failure("Code", exception)


def test_a_pods_message_keeps_the_rounds_for_the_audit_record(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ending, "MESSAGE", message := tmp_path / "termination-log")
    message.write_text('{"sentSoFar": "1-4"}')
    giving_up.note(Failure("Memory"), tmp_path, [message])
    assert json.loads(message.read_text()) == {"sentSoFar": "1-4", "failure": {"reason": "Memory"}}


async def test_a_new_process_whose_import_has_failed_is_not_used_again(tmp_path: Path) -> None:
    process = Process(setup(tmp_path))
    server = FakeServer({"w": np.zeros(1, np.float32)})
    code = UserCode(process, tmp_path, shares_exceptions=True)
    try:
        await code.join(server.welcome().welcome)
        process.kill()
        (tmp_path / "study.py").write_text("raise OSError('the share is not mounted')")
        with pytest.raises(CodeFault):
            await code.count()
        (tmp_path / "study.py").write_text(SOURCE)
        decline = await code.perform(RunningTask(server.task(1).task, deadline=0))
    finally:
        await code.close()
    assert failures.from_message(decline.failure) == Failure("Code", "KeyError in study.py, line 9"), "`fit` was called"
