"""Runs pytest under bubblewrap, because a mutant may delete the wrong file or signal the wrong process.

The tests see this machine's files read-only, and none of its processes or networks. The snapshot is mounted at the
checkout's path, so that every child process imports it.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from .checkout import MutationError

ROOT = Path(__file__).resolve().parents[2]
WORK = ROOT / "build/mutants"
COPY = WORK / "checkout"
STATE = WORK / "state"  # coverage data and bytecode
STATE_INSIDE = Path("/run/state")
SCRATCH_INSIDE = Path("/tmp")
BUBBLEWRAP = (
    *("bwrap", "--unshare-all", "--unshare-user", "--uid", "65534", "--gid", "65534", "--cap-drop", "ALL"),
    *("--die-with-parent", "--new-session", "--ro-bind", "/", "/", "--dev", "/dev", "--proc", "/proc"),
    *("--tmpfs", "/run"),
)
TEST_SECONDS = 120  # a mutant can make a loop endless


class Run(NamedTuple):
    """The result of one pytest run.

    Attributes:
        seconds: The duration of each test that passed.
        failed: The tests that failed or never finished, and the modules that could not be imported.
    """

    exit_code: int
    output: str
    seconds: dict[str, float]
    failed: list[str]


def check_available() -> None:
    if not shutil.which("bwrap"):
        raise MutationError("bwrap is not installed; use Linux, and install the package bubblewrap")
    done = subprocess.run([*BUBBLEWRAP, "true"], capture_output=True, text=True)
    if done.returncode:
        raise MutationError(f"{done.stderr.strip()}; allow unprivileged user namespaces, or run this as root")


def run_baseline(arguments: Sequence[str]) -> Run:
    """Runs tests on the unchanged snapshot. Only this run may write to `STATE`."""
    options = ["--bind", str(STATE), str(STATE_INSIDE), "--unsetenv", "PYTHONDONTWRITEBYTECODE"]
    options += ["--setenv", "MUTATION_CHILD_COVERAGE", f"{STATE_INSIDE}/children.ini"]
    with tempfile.TemporaryDirectory(dir=WORK) as scratch:
        return _run_pytest(Path(scratch), options, arguments, seconds=0)


def run_tests(tests: Sequence[str], replaced: Mapping[str, str]) -> Run:
    """Runs these tests in order until one fails.

    Args:
        replaced: The mutated source code by path.
    """
    options = ["--ro-bind", str(STATE), str(STATE_INSIDE), "--setenv", "MUTATION_TESTS", f"{SCRATCH_INSIDE}/tests.json"]
    with tempfile.TemporaryDirectory(dir=WORK) as scratch:
        Path(scratch, "tests.json").write_text(json.dumps(tests))
        for number, (path, source) in enumerate(replaced.items()):
            file = Path(scratch, f"mutant-{number}")
            file.write_text(source, "utf-8")
            modified = (COPY / path).stat().st_mtime - 60  # another time invalidates the cached bytecode
            os.utime(file, (modified, modified))
            options += ["--ro-bind", str(file), str(ROOT / path)]
        files = dict.fromkeys(test.partition("::")[0] for test in tests)
        return _run_pytest(Path(scratch), options, ["--exitfirst", *files], seconds=4 * TEST_SECONDS)


def _run_pytest(scratch: Path, options: Sequence[str], arguments: Sequence[str], *, seconds: int) -> Run:
    """Runs pytest with ``scratch`` as its /tmp. It is killed after ``seconds``, unless that is 0."""
    mounts = ["--bind", str(scratch), str(SCRATCH_INSIDE), "--bind", str(COPY), str(ROOT)]
    for name in (".venv", ".git"):
        mounts += ["--ro-bind-try", str(ROOT / name), str(ROOT / name)]
    mounts += ["--remount-ro", str(ROOT), "--chdir", str(ROOT)]
    (scratch / "home").mkdir()
    (scratch / "reports.jsonl").touch()
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("XDG_", "MAKE"))} | {
        "HOME": f"{SCRATCH_INSIDE}/home",
        "TMPDIR": str(SCRATCH_INSIDE),
        "HYPOTHESIS_STORAGE_DIRECTORY": f"{SCRATCH_INSIDE}/hypothesis",
        "PYTHONPYCACHEPREFIX": f"{STATE_INSIDE}/bytecode",
        "MUTATION_REPORTS": f"{SCRATCH_INSIDE}/reports.jsonl",
    }
    pytest = [sys.executable, "-m", "pytest", "-p", "hack.mutation.plugin", "-p", "no:cacheprovider", "-q", "--tb=line"]
    pytest += [f"--timeout={TEST_SECONDS}", *arguments]
    command = [*BUBBLEWRAP, *mounts, *options, "timeout", "--signal=KILL", str(seconds), *pytest]
    done = subprocess.run(command, env=environment, input="", capture_output=True, text=True, errors="replace")
    reports = {
        report["test"]: report for report in map(json.loads, (scratch / "reports.jsonl").read_text().splitlines())
    }
    return Run(
        exit_code=done.returncode,
        output=done.stdout + done.stderr,
        seconds={test: report["seconds"] for test, report in reports.items() if report["outcome"] == "passed"},
        failed=[test for test, report in reports.items() if report["outcome"] in ("failed", "started")],
    )
