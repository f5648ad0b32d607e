"""The processes of a program, in a silo and at the server, are the child process that training uses too."""

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import umbel
from umbel.aggregation.fixed_point import decode
from umbel.client.channel.requests import ClientSetup
from umbel.core.questions.packing import pack
from umbel.job import load, resolve
from umbel.programs.answering_code import AnsweringCode
from umbel.sdk.questions import Refusal
from umbel.server.programs.folder import ProgramFolder
from umbel.server.programs.process import ProgramProcess

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(sys.platform != "linux", reason="Linux alone hands orphans to another process"),
]

CODE = """
import os, pathlib, subprocess, sys
import umbel

worker = subprocess.Popen(["sleep", "600"])
pathlib.Path(__file__).with_name(f"{worker.pid}.worker").touch()

class App:
    @umbel.question
    def crash(self, ctx):
        os._exit(3)

    @umbel.question
    def hashes(self, ctx):
        return {"random": sys.flags.hash_randomization, "seed": ctx.seed}

app = App()

def program(silos, ctx):
    return silos.sum("hashes")
"""


def workers(folder: Path) -> list[bool]:
    """Returns for each worker that was started whether it still exists."""
    return sorted(Path("/proc", file.stem).exists() for file in folder.glob("*.worker"))


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    (tmp_path / "leaving.py").write_text(CODE)
    yield tmp_path
    for file in tmp_path.glob("*.worker"):
        with contextlib.suppress(OSError):
            if Path("/proc", file.stem, "cmdline").read_bytes() == b"sleep\x00600\x00":
                os.kill(int(file.stem), signal.SIGKILL)


async def test_the_workers_of_a_silos_code_end_with_each_of_its_processes(folder: Path) -> None:
    code = AnsweringCode(ClientSetup("leaving:app", "a", str(folder), paths=(str(folder),)))
    code.context = {"seed": 7}
    try:
        await code.begin()
        assert workers(folder) == [True]
        refusal = await code.answer("uid", "crash", pack({}))
        assert isinstance(refusal, Refusal)
        assert (refusal.reason, workers(folder)) == ("ProcessDied", [False, False])
        answer = await code.answer("uid", "hashes", pack({}))
        assert decode(answer.form, answer.words) == {"random": 0, "seed": 7}
        assert workers(folder) == [False, False, True]
    finally:
        await code.close()
    assert workers(folder) == [False] * 3


async def test_the_workers_of_a_program_end_with_it(folder: Path) -> None:
    job = umbel.Job("leaving:app", program="leaving:program", silos=[{"name": n, "dataset": n} for n in "abc"])
    await asyncio.to_thread((folder / "job.yaml").write_text, job.yaml())
    process = ProgramProcess(resolve(load(folder / "job.yaml")).spec, [str(folder)], ProgramFolder(folder, "uid"))
    try:
        await process.load()
        assert workers(folder) == [True]
    finally:
        await process.stop()
    assert workers(folder) == [False]
