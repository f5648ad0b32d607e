"""The start of `umbel run`, beside that of an earlier commit: the wait for round 1, and the CPU time of the whole run.

    python benchmarks/start.py COMMIT [--only CASE] [--repeat N]

The versions run in turns, with their bytecode compiled, and the figures are medians. ``wait`` is the time
from the command's start until all silos are connected, which opens round 1. ``CPU`` is that of all processes, until
the command ends. The last column says whether all runs have written the same model file.
"""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from against_release import ROOT, checkout

CASES = ("digits", "torch")


@dataclass(frozen=True)
class Figures:
    wait: float  # seconds
    cpu: float  # seconds
    model: bytes


def write_job(case: str, folder: Path, earlier: Path) -> Path:
    """The example `digits` with its ten silos, or the template of `umbel new` for torch with three.

    The template is that of the ``earlier`` runtime, which could not run today's.
    """
    if case == "digits":
        shutil.copytree(ROOT / "examples" / "digits", folder)
    else:
        command = [sys.executable, "-m", "umbel", "new", str(folder), "--template", "torch"]
        subprocess.run(command, env={**os.environ, "PYTHONPATH": str(earlier)}, stdout=subprocess.DEVNULL, check=True)
    return folder / "job.yaml"


def all_connected(run: Path) -> bool:
    logs = [silo / "client.log" for silo in run.glob("silos/*")]
    return bool(logs) and all(log.exists() and "examples declared" in log.read_text() for log in logs)


def measure(job: Path, runtime: Path) -> Figures:
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as home:
        out, began = Path(home) / "run", time.monotonic()
        command = [sys.executable, "-m", "umbel", "run", str(job), "--out", str(out), "--quiet"]
        environment = {**os.environ, "PYTHONPATH": str(runtime)}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        with subprocess.Popen(command, cwd=home, env=environment, stdout=subprocess.DEVNULL) as process:
            before = os.times()
            while not all_connected(out):
                if process.poll() is not None:
                    raise SystemExit(f"the run has ended before round 1, with exit code {process.returncode}")
                time.sleep(0.02)
            wait = time.monotonic() - began
        after = os.times()
        cpu = after.children_user + after.children_system - before.children_user - before.children_system
        return Figures(wait, cpu, (out / "model.safetensors").read_bytes())


def compared(old: list[float], new: list[float]) -> str:
    before, now = statistics.median(old), statistics.median(new)
    return f"{before:.1f} | {now:.1f} | {now / before:.2f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit")
    parser.add_argument("--only", choices=CASES, action="append", help="may be repeated")
    parser.add_argument("--repeat", type=int, default=3)
    options = parser.parse_args()
    print("| case | wait s before | now | × | CPU s before | now | × | same model |\n|---|---|---|---|---|---|---|---|")
    with tempfile.TemporaryDirectory(prefix="umbel-release-") as folder:
        runtimes = (checkout(options.commit, Path(folder)), ROOT / "runtime")
        for runtime in runtimes:
            subprocess.run([sys.executable, "-m", "compileall", "-q", runtime], check=True)
        for case in options.only or CASES:
            job = write_job(case, Path(folder) / case, runtimes[0])
            turns = [[measure(job, runtime) for runtime in runtimes] for _ in range(options.repeat)]
            old, new = zip(*turns, strict=True)
            waits = compared([it.wait for it in old], [it.wait for it in new])
            cpus = compared([it.cpu for it in old], [it.cpu for it in new])
            same = len({it.model for it in (*old, *new)}) == 1
            print(f"| {case} | {waits} | {cpus} | {'yes' if same else 'no'} |", flush=True)


if __name__ == "__main__":
    main()
