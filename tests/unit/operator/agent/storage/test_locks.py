"""The locks in a state directory that several login nodes share. No GPFS is available, so a node is emulated by a
process whose `flock` excludes nobody."""

import fcntl
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from umbel_operator.agent.storage.directory import DirectoryError, StateDirectory
from umbel_operator.agent.storage.locks import is_locked

AGENT_ON_ANOTHER_NODE = """
import fcntl, pathlib, sys
from umbel_operator.agent.storage.directory import StateDirectory

fcntl.flock = lambda *arguments: None
directory = StateDirectory(pathlib.Path(sys.argv[1]))
directory.hold()
print("held", flush=True)
sys.stdin.read()
"""


def test_an_agent_on_another_node_excludes_this_one(tmp_path: Path) -> None:
    command = [sys.executable, "-c", AGENT_ON_ANOTHER_NODE, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout is not None
        assert other.stdout.readline() == b"held\n"
        assert is_locked(tmp_path / "agent.lock")
        with pytest.raises(DirectoryError, match="another agent is using it"):
            StateDirectory(tmp_path).hold()
    assert not is_locked(tmp_path / "agent.lock")


def test_the_holder_keeps_its_lock_when_it_tests_it(tmp_path: Path) -> None:
    """Closing a descriptor would release the process's POSIX lock."""
    with closing(StateDirectory(tmp_path)) as directory:
        directory.hold()
        assert is_locked(tmp_path / "agent.lock")
        with pytest.raises(DirectoryError):
            StateDirectory(tmp_path).hold()
        command = [sys.executable, "-c", AGENT_ON_ANOTHER_NODE, str(tmp_path)]
        other = subprocess.run(command, input="", capture_output=True, text=True)
    assert "another agent is using it" in other.stderr


def test_this_release_and_one_that_takes_only_flock_exclude_each_other(tmp_path: Path) -> None:
    with (tmp_path / "agent.lock").open("w") as earlier, closing(StateDirectory(tmp_path)) as directory:
        fcntl.flock(earlier, fcntl.LOCK_EX)
        with pytest.raises(DirectoryError, match="another agent is using it"):
            directory.hold()
        fcntl.flock(earlier, fcntl.LOCK_UN)
        directory.hold()
        with pytest.raises(BlockingIOError):
            fcntl.flock(earlier, fcntl.LOCK_EX | fcntl.LOCK_NB)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root gives files away")
def test_root_leaves_no_lock_file_that_the_agents_user_cannot_open(tmp_path: Path) -> None:
    (tmp_path / "agent.lock").touch()
    os.chown(tmp_path / "agent.lock", 1234, 1234)
    with closing(StateDirectory(tmp_path)) as directory:
        directory.hold()
    assert (tmp_path / "agent.lock.posix").stat().st_uid == 1234
