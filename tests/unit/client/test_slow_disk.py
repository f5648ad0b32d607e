"""Writing a large final model takes minutes, in which the client must not be stopped and may be killed."""

import asyncio
import contextlib
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from umbel.client.connection import training_member
from umbel.client.storage import client_files
from umbel.client.storage.tensor_files import write_tensors

from .fakes import Adding, FakeServer, FakeSession, member, user_code

KILLED_AFTER_6_MB = """
import pathlib, resource, signal, numpy
from umbel.client.storage.tensor_files import write_tensors
signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
resource.setrlimit(resource.RLIMIT_FSIZE, (6_000_000, 6_000_000))
write_tensors(pathlib.Path("model.safetensors").absolute(), {"w": numpy.zeros(3_000_000, "f4")}, {})
"""


@contextlib.asynccontextmanager
async def finishing(app: Adding, folder: Path) -> AsyncIterator[FakeSession]:
    server = FakeServer({"w": np.zeros(3, np.float32)})
    running = asyncio.create_task(member(app, server, folder).run())
    session = await server.sessions.get()
    session.say(server.welcome())
    while (await session.heard()).WhichOneof("kind") != "declare":
        pass
    session.say(server.finished())
    try:
        yield session
    finally:
        session.end()
        await running


async def test_stored_waits_for_the_disk_but_not_for_the_users_code(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    confirmed = threading.Event()

    class SlowHook(Adding):
        def finished(self, parameters, ctx):
            confirmed.wait(30)

    def slowly(*arguments):
        confirmed.wait(0.2)  # the slow disk
        write_tensors(*arguments)

    monkeypatch.setattr(training_member, "STORE_SECONDS", 0.01)
    monkeypatch.setattr(client_files, "write_tensors", slowly)
    async with finishing(SlowHook(), tmp_path) as session:
        while (await session.heard()).WhichOneof("kind") != "stored":
            pass
        was_there = (tmp_path / "model.safetensors").exists()
        confirmed.set()
    assert was_there


def test_a_new_process_removes_what_a_killed_write_has_left(tmp_path: Path) -> None:
    killed = subprocess.run([sys.executable, "-c", KILLED_AFTER_6_MB], cwd=tmp_path, check=False)
    assert (killed.returncode, len(list(tmp_path.iterdir()))) == (-signal.SIGXFSZ, 1)
    (own := tmp_path / "users.tmp").touch()
    client_files.ClientFiles(tmp_path, "job")
    assert list(tmp_path.iterdir()) == [own]


async def test_half_a_model_does_not_make_the_volume_too_small(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (half := tmp_path / ".model.safetensors.7.tmp").touch()
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=15e6, free=15e6 - 6e6 * half.exists()))
    code = user_code(Adding(), tmp_path)
    try:
        await code.begin()
        await code.join(FakeServer({"w": np.zeros(3_000_000, np.float32)}).welcome().welcome)
        assert code.joined
    finally:
        await code.close()
