"""Real processes: which of them are stopped, and which are killed."""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from umbel_operator.agent.backends.local import process_table
from umbel_operator.agent.backends.process import launcher

TOKEN = "t-1"
# Stands in for `python -m umbel client`: with a forked worker, as of a DataLoader, that has the same command line.
CLIENT = """
import os, signal, sys, time
worker = os.fork()
who = "client" if worker else "worker"
signal.signal(signal.SIGTERM, lambda *_: (print(who, "told", flush=True), who == "client" and os._exit(75)))
print(who, os.getpid(), "up", flush=True)
while True:
    time.sleep(0.05)
"""


def until(happened: Callable[[], bool]) -> None:
    end = time.monotonic() + 60
    while not happened():
        assert time.monotonic() < end
        time.sleep(0.02)


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    (tmp_path / "state").mkdir()
    yield tmp_path
    launcher.kill(tmp_path, TOKEN)


def started(folder: Path, python: str) -> subprocess.Popen[bytes]:
    """Returns when the client and its worker run."""
    module = folder / "modules/umbel"
    module.mkdir(parents=True)
    (module / "__init__.py").touch()
    (module / "__main__.py").write_text(CLIENT)
    words = [python, "-P", "-m", "umbel", "client", "--while", "file", TOKEN]
    shell = launcher.start(folder, TOKEN, words, {"PYTHONPATH": str(module.parent), "PATH": os.environ["PATH"]})
    until(lambda: (folder / "client.log").read_text().count("up") == 2)
    return shell


@pytest.mark.parametrize("wrapped", [False, True])
def test_only_the_client_gets_term_and_the_rest_is_killed_later(folder: Path, wrapped: bool) -> None:
    """``wrapped``: the site file names a script that starts Python as its child."""
    python = sys.executable
    if wrapped:
        script = folder / "python"
        script.write_text(f'#!/bin/sh\n{python} "$@"\nexit $?\n')
        script.chmod(0o755)
        python = str(script)
    shell = started(folder, python)
    launcher.stop(folder, TOKEN)
    assert shell.wait(60) == 0
    assert (folder / "exit").read_text() == "75\n"
    seen = launcher.observe(folder, TOKEN)
    assert (seen.leader, seen.alive) == (False, True), "its worker is left"
    launcher.kill(folder, TOKEN)
    until(lambda: not launcher.observe(folder, TOKEN).alive)
    log = (folder / "client.log").read_text()
    assert "client told" in log
    assert "worker told" not in log


def test_a_session_that_reuses_a_number_belongs_to_another_program(folder: Path, tmp_path: Path) -> None:
    command = f"sleep 600 & echo $! >{tmp_path}/stranger"
    leader = subprocess.Popen(["sh", "-c", command], start_new_session=True, cwd="/")
    leader.wait()
    stranger = process_table.entry(int((tmp_path / "stranger").read_text()))
    assert stranger is not None
    try:
        stat = f"{leader.pid} (sh) S 1 {leader.pid} {leader.pid} {' '.join(['0'] * 15)} 1 0 0"
        (folder / launcher.PID).write_text(f"{process_table.read_boot_id()}\n{stat}")
        assert not launcher.observe(folder, TOKEN).alive
        launcher.kill(folder, TOKEN)
        assert process_table.is_alive(stranger)
    finally:
        os.kill(stranger.pid, 9)
