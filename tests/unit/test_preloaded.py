"""A program that the tests fork is like a new Python. This also fails if Popen's private names change."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import preloaded
import pytest
from tiers import linux_only, tool_is_missing

pytestmark = linux_only

MODULES = ("wave",)  # which no new Python has imported
PROGRAM = """
import ctypes, json, os, signal, sys
ctypes.CDLL(None).prctl(2, ctypes.byref(last := ctypes.c_int()))  # PR_GET_PDEATHSIG
found = {
    "preloaded": "wave" in sys.modules,
    "arguments": sys.argv,
    "title": open("/proc/self/cmdline").read().rstrip("\\0"),
    "path": sys.path,
    "environment": dict(os.environ),
    "folder": os.getcwd(),
    "parent": os.getppid(),
    "signal at the parent's end": last.value,
    "user": [line for line in open("/proc/self/status") if line.startswith(("Uid", "Gid", "Cap"))],
    "own session": os.getsid(0) == os.getpid(),
    "descriptors": sorted(os.listdir("/proc/self/fd")),
    "handlers": [str(signal.getsignal(number)) for number in (signal.SIGINT, signal.SIGTERM)],
    "input": sys.stdin.read(),
}
print(json.dumps(found))
sys.exit(3)
"""


def found(folder: Path, *words: str, wrapper: tuple[str, ...] = (), **variables: str) -> dict[str, Any]:
    (folder / "program.py").write_text(PROGRAM)
    options: Any = {"cwd": folder, "env": os.environ | variables, "start_new_session": True}
    done = subprocess.run([*wrapper, sys.executable, *words], input="typed", capture_output=True, text=True, **options)
    assert done.returncode == 3, done.stderr
    return dict(json.loads(done.stdout))


@pytest.mark.parametrize("words", [("-m", "program", "a b"), ("program.py", "--flag"), ("-P", "program.py")])
def test_a_fork_finds_what_a_new_python_finds(words: tuple[str, ...], tmp_path: Path) -> None:
    variables = {"PYTHONPATH": str(tmp_path / "more"), "OWN": "1"}
    new = found(tmp_path, *words, **variables)
    with preloaded.forking(MODULES):
        forked = found(tmp_path, *words, **variables)
    assert (new.pop("preloaded"), forked.pop("preloaded")) == (False, True)
    assert forked == new


def test_a_fork_is_a_child_that_can_be_killed(tmp_path: Path) -> None:
    (tmp_path / "waits.py").write_text("import signal; signal.pause()")
    with preloaded.forking(MODULES), subprocess.Popen([sys.executable, tmp_path / "waits.py"]) as process:
        process.kill()
    assert process.returncode == -signal.SIGKILL


def test_a_fork_behind_setpriv_ends_with_its_parent_like_a_new_python(tmp_path: Path) -> None:
    wrapper = (shutil.which("setpriv") or tool_is_missing("setpriv is not installed"), "--pdeathsig", "KILL", "--")
    new = found(tmp_path, "program.py", wrapper=wrapper)
    with preloaded.forking(MODULES):
        forked = found(tmp_path, "program.py", wrapper=wrapper)
    assert (new.pop("preloaded"), forked.pop("preloaded")) == (False, True)
    assert forked == new
    assert forked["signal at the parent's end"] == signal.SIGKILL


@pytest.mark.system
def test_a_fork_behind_unshare_is_an_ordinary_user_like_a_new_python(tmp_path: Path) -> None:
    wrapper = (shutil.which("unshare") or "unshare", "--user", "--map-user=1000", "--map-group=1000", "--")
    with preloaded.forking(MODULES):
        new = found(tmp_path, "-s", "program.py", wrapper=wrapper)  # no fork takes this flag
        forked = found(tmp_path, "program.py", wrapper=wrapper)
    assert (new["preloaded"], forked["preloaded"]) == (False, True)
    assert forked["user"] == new["user"]


def test_what_would_change_the_imports_gets_a_new_python(tmp_path: Path) -> None:
    with preloaded.forking(MODULES):
        assert not found(tmp_path, "program.py", PYTHONHASHSEED="77")["preloaded"]
        (tmp_path / "wave.py").touch()
        assert not found(tmp_path, "program.py")["preloaded"]
