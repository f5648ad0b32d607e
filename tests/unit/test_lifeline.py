"""A child that runs a user's code ends with its parent, even if the parent is killed."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from umbel.common.processes.popen import running_module

JOB = """
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: stuck}
spec:
  app: {client: "stuck:client"}
  silos: [{name: a, dataset: rows}, {name: b, dataset: rows}, {name: c, dataset: rows}]
"""
# The user's code hangs while it is imported. The named pipe stays open for as long as its process lives.
STUCK = """
import os, pathlib, signal
pipe = pathlib.Path(__file__).with_name("pipe").open("w")
print(os.getpid(), file=pipe, flush=True)
signal.pause()
"""
PARENT = """
import pathlib, sys
folder = pathlib.Path(sys.argv[1])
pipe = (folder / "pipe").open("w")  # so that the test does not wait for a parent that has failed
from umbel.job import load, resolve
from umbel.runner.planning.estimate import model_size
from umbel.runner.planning.inferences import inferences
job = resolve(load(folder / "job.yaml"))
"""


@pytest.mark.parametrize("call", ["model_size(job, folder)", "inferences(job, folder, {})"])
def test_the_users_code_ends_with_a_killed_parent(call: str, tmp_path: Path) -> None:
    (tmp_path / "job.yaml").write_text(JOB)
    (tmp_path / "stuck.py").write_text(STUCK)
    os.mkfifo(tmp_path / "pipe")
    environment = {**os.environ, "TMPDIR": str(tmp_path)}  # a killed parent leaves its temporary files
    with (
        subprocess.Popen([sys.executable, "-c", PARENT + call, tmp_path], env=environment) as parent,
        (tmp_path / "pipe").open() as pipe,
    ):
        child = int(pipe.readline())
        parent.kill()
        try:
            assert pipe.read() == "", "the pipe closes when the child is gone"
        except BaseException:  # the test's time is up, and the child is still there
            os.kill(child, signal.SIGKILL)
            raise


def test_a_child_ends_with_its_block(tmp_path: Path) -> None:
    (tmp_path / "waiting.py").write_text("import signal; signal.pause()")
    with running_module("waiting", [], os.environ, cwd=tmp_path) as child:
        assert child.poll() is None
    assert child.returncode == -signal.SIGKILL
