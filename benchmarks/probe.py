"""Seconds that the probe adds to the start of a container.

    python benchmarks/probe.py

The probe is the first process of the job's own container, so no further container starts. It costs the script's run,
which here looks at this machine, and the runner's import of the code that judges its report. A round has neither.
"""

import os
import subprocess
import sys
import tempfile

from umbel_operator.agent.confinement import probe_result
from umbel_operator.agent.confinement.probe import Paths
from umbel_operator.agent.confinement.probe_report import probe_command

REPEATS = 5


def measure(title: str, *arguments: str) -> None:
    before = os.times()
    for _ in range(REPEATS):
        subprocess.run([sys.executable, *arguments], check=True)
    after = os.times()
    cpu = after.children_user + after.children_system - before.children_user - before.children_system
    print(f"{title:<12}{(after.elapsed - before.elapsed) / REPEATS:6.2f} s{cpu / REPEATS:6.2f} CPU s")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        measure("the script", *probe_command("slurm", Paths([], []), f"{folder}/report", "{}", "true")[1:])
    measure("the runner", "-c", f"import {probe_result.__name__}")
