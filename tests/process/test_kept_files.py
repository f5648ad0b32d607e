"""A client's working directory with and without `keepFiles`, as a pod and an agent's process have it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from umbel.client.environment import workdir
from umbel.common.contracts import kept_files

pytestmark = pytest.mark.process

# The real command, in which a short function stands in for the client's part in a job.
CLIENT = """
import sys
from pathlib import Path
from unittest import mock
from umbel.cli import client, client_run, start
from umbel.client.environment import workdir

async def take_part(setup, *_, **__):
    workdir.enter(setup.workdir)
    try:
        with open("predictions.csv", "ab") as file:
            file.write(b"x" * SIZE)
    except OSError:
        workdir.warn_if_full(Path(setup.state))
    return 0

client_run._take_part = take_part
client._connector = mock.Mock()
sys.exit(start.main())
"""
# Mounts a small volume that only this command sees, and prints its log afterward.
ON_SMALL_VOLUME = ["unshare", "-rm", "sh", "-ec", 'mount -t tmpfs -o size=1m none "$0"; "$@"; cat "$0/client.log"']


def run_client(folder: Path, *, in_pod: bool, keeps: bool, size: int = 1, prefix: tuple[str, ...] = ()) -> str:
    for name in ("app", "state", "tmp"):
        (folder / name).mkdir(exist_ok=True)
    variables = {"TMPDIR": str(folder / "tmp"), kept_files.KEEP_VARIABLE: "1" * keeps}
    variables[workdir.SOURCE] = str(folder / "app")  # as for an image's read-only folder
    if not in_pod:
        del variables[workdir.SOURCE]
    words = ["client", "--server=grpcs://127.0.0.1:1", "--client=a:b", "--silo=a", f"--state={folder / 'state'}"]
    command = [*prefix, sys.executable, "-c", CLIENT.replace("SIZE", str(size)), *words, *["--pod"] * in_pod]
    directory = folder / ("app" if in_pod else "state")
    return subprocess.check_output(command, cwd=directory, env=os.environ | variables, text=True)


@pytest.mark.parametrize("in_pod", [False, True])
def test_kept_files_last_through_a_restart(in_pod: bool, tmp_path: Path) -> None:
    for _ in range(2):
        run_client(tmp_path, in_pod=in_pod, keeps=True)
    for name in (workdir.NAME, kept_files.FOLDER):
        assert {file.name: file.read_text() for file in (tmp_path / "state" / name).iterdir()} == {
            "predictions.csv": "xx"
        }


def test_a_pod_says_that_it_loses_its_files(tmp_path: Path) -> None:
    run_client(tmp_path, in_pod=True, keeps=False)
    assert (tmp_path / "tmp/umbel-work/predictions.csv").exists()
    assert "deleted with this pod; spec.app.keepFiles" in (tmp_path / "state/client.log").read_text()


def test_the_log_on_a_full_volume_names_its_size(tmp_path: Path) -> None:
    if sys.platform != "linux" or subprocess.run(["unshare", "-rm", "true"], check=False).returncode:
        pytest.skip("needs a mount namespace")
    log = run_client(
        tmp_path, in_pod=True, keeps=True, size=2 << 20, prefix=(*ON_SMALL_VOLUME, str(tmp_path / "state"))
    )
    assert "raise state.size" in log
