"""The script for schedulers without an agent, with a stand-in for `umbel client`.

Whatever notice a scheduler gives, the client is stopped once, and the exit status says whether it has to go on in
another job."""

import os
import signal
import subprocess
from pathlib import Path

import psutil
import pytest
from process.harness import wait_for

from .text import ROOT, blocks

CLIENT = """#!/bin/sh
# Ends at once with the status in ENDS, or goes on until TERM. Any other notice would kill it. After a notice to the
# whole group, the script may send it a second TERM.
[ "$1" = client ] || exit 64
[ -z "$ENDS" ] || exit "$ENDS"
sleep 600 &
trap 'trap "" TERM; kill $! 2>/dev/null; echo stopped; exit 75' TERM
echo runs
wait $!
"""


@pytest.fixture
def script(tmp_path: Path) -> Path:
    (found,) = (block.text for block in blocks("sh") if "client.sh SECONDS" in block.text)
    (tmp_path / "umbel").write_text(CLIENT)
    (tmp_path / "umbel").chmod(0o755)
    (tmp_path / "client.sh").write_text(found)
    return tmp_path / "client.sh"


def ended(script: Path, *words: str, notice: signal.Signals | None = None, ends: str = "") -> tuple[str, int]:
    """Runs the script as a job, which is a process group of its own, and gives it a notice once its client runs.
    Returns what the client has printed, and the job's exit status."""
    surroundings = {"PATH": f"{script.parent}:{os.environ['PATH']}", "ENDS": ends}
    with subprocess.Popen(
        ["/bin/sh", script, *words], env=surroundings, stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as job:
        assert job.stdout is not None
        said = job.stdout.readline()
        if notice is not None:
            wait_for(lambda: all_wait(job.pid), "the script and `timeout` to wait for the client")
            os.killpg(job.pid, notice)
        return said + job.stdout.read(), job.wait(20)


def all_wait(script: int) -> bool:
    """On a busy machine the client may run before `timeout` has noted its pid, or the script has set its trap."""
    shell = psutil.Process(script)
    return all(process.status() == psutil.STATUS_SLEEPING for process in (shell, *shell.children()))


@pytest.mark.parametrize("notice", [signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2, signal.SIGXCPU])
def test_a_notice_to_the_whole_job_stops_the_client(script: Path, notice: signal.Signals) -> None:
    assert ended(script, "600", notice=notice) == ("runs\nstopped\n", 75)
    assert ended(script, "600", "99", notice=notice) == ("runs\nstopped\n", 99)


def test_a_client_is_stopped_when_its_seconds_are_over(script: Path) -> None:
    assert ended(script, "3", "99") == ("runs\nstopped\n", 99)


@pytest.mark.parametrize("status", [0, 1, 3])
def test_the_status_of_a_client_that_ends_by_itself_is_the_jobs(script: Path, status: int) -> None:
    assert ended(script, "600", "99", ends=str(status)) == ("", status)


def test_the_table_names_each_scheduler_of_the_section() -> None:
    page = (ROOT / "docs/reference/slurm.md").read_text("utf-8").partition("## Other schedulers")[2]
    for name in ("PBS", "LSF", "Grid Engine", "HTCondor"):
        assert f"\n| {name} | " in page
