"""A client in a pod writes to its state volume only after its predecessor has stopped."""

import errno
import fcntl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from umbel.client.storage import state_lock
from umbel.client.storage.state_lock import StateVolumeLock
from umbel_operator.agent.backends.kubernetes.manifests import GRACE_SECONDS

# Its data is missing, which is the first thing that a client notes in its state.
COMMAND = [sys.executable, "-m", "umbel", "client", "--pod", "--server=grpcs://127.0.0.1:1", "--client=a:b"]


@pytest.fixture
def predecessor(tmp_path: Path) -> Iterator[StateVolumeLock]:
    lock = StateVolumeLock(tmp_path)
    assert lock.try_acquire()
    yield lock
    lock.release()


@pytest.fixture
def successor(predecessor: StateVolumeLock, tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    command = [*COMMAND, f"--state={tmp_path}", f"--data={tmp_path / 'none'}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            assert process.stdout is not None
            assert "waiting for the previous pod" in process.stdout.readline()
            yield process
        finally:
            process.kill()


def test_a_successor_waits_for_its_predecessor(
    predecessor: StateVolumeLock, successor: subprocess.Popen[str], tmp_path: Path
) -> None:
    assert [file.name for file in tmp_path.iterdir()] == ["client.lock"]
    predecessor.release()
    assert successor.wait() == 2
    assert "none: cannot be read" in (tmp_path / "client.log").read_text()


def test_a_waiting_successor_can_be_stopped(successor: subprocess.Popen[str], tmp_path: Path) -> None:
    successor.terminate()
    assert successor.wait() == 75
    assert [file.name for file in tmp_path.iterdir()] == ["client.lock"]


def test_without_locks_a_successor_waits_out_the_grace_period(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: int) -> None:
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr(fcntl, "flock", refuse)
    lock = StateVolumeLock(tmp_path)
    assert lock.try_acquire()
    now = 1000.0
    monkeypatch.setattr(state_lock, "time", SimpleNamespace(monotonic=lambda: now))
    successor = StateVolumeLock(tmp_path)
    now += GRACE_SECONDS
    assert not successor.try_acquire()
    now += GRACE_SECONDS
    assert successor.try_acquire()
    lock.release()
    successor.release()
