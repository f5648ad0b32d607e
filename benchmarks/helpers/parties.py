"""Runs a job, and samples the memory and the CPU time of its parties, each with all of its processes. It needs Linux.

Memory leaves out the pages of files, which the kernel can evict. What a silo's processes share counts once.
"""

import contextlib
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import Any

import psutil

from helpers.processes import HELPERS, ONE_THREAD, Server, Work
from umbel.sizing.machine import own_memory

SAMPLE_SECONDS = 0.02
SERVER = "server"


@dataclass
class Samples:
    """Peak bytes of the server and of a silo. ``cpu`` has the CPU seconds of the server and of all, by round."""

    server: int = 0
    silo: int = 0
    cpu: dict[int, tuple[float, float]] = field(default_factory=dict)

    def seconds(self) -> list[float]:
        """Returns the CPU seconds of a round, of the server and of all: the median without the first and the last."""
        rounds = list(pairwise(self.cpu))
        return [statistics.median((self.cpu[b][n] - self.cpu[a][n]) / (b - a) for a, b in rounds) for n in (0, 1)]


def adamw_script(megabytes: int) -> dict[str, Any]:
    """Returns the sections of a job with adamw.py."""
    return {"app": {"script": "adamw.py", "args": [str(megabytes)]}, "evaluation": {}}


@cache
def adamw_alone(megabytes: int) -> int:
    """Returns the memory of adamw.py outside a job."""
    command = [sys.executable, str(HELPERS / "adamw.py"), str(megabytes)]
    return 1024 * int(subprocess.check_output(command, env=os.environ | ONE_THREAD))


@contextlib.contextmanager
def memory_limit(name: str, nbytes: int, parent: Path | None) -> Iterator[Path]:
    """Yields a new cgroup with that much memory, including the page cache. By default it is below this process's."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    parent = parent or Path(f"/sys/fs/cgroup/memory{own['memory']}" if "memory" in own else f"/sys/fs/cgroup{own['']}")
    group = parent / f"umbel-benchmark-{os.getpid()}-{name}"
    group.mkdir()
    try:
        (group / ("memory.limit_in_bytes" if "memory" in own else "memory.max")).write_text(str(nbytes))
        yield group
    finally:
        group.rmdir()


def family(pid: int) -> list[psutil.Process]:
    with contextlib.suppress(psutil.Error):
        process = psutil.Process(pid)
        return [process, *process.children(recursive=True)]
    return []


def cpu_seconds(pid: int) -> float:
    seconds = 0.0
    for process in family(pid):
        with contextlib.suppress(psutil.NoSuchProcess):  # it has ended since it was listed
            seconds += sum(process.cpu_times()[:2])
    return seconds


class PeakMemory:
    """The most memory that a process and its descendants have had at a call of `sample`."""

    def __init__(self) -> None:
        self.peak = 0
        self._family: list[psutil.Process] = []
        self._calls = 0

    def sample(self, pid: int) -> None:
        if self._calls % 25 == 0:  # finding them takes far longer than a sample
            self._family = family(pid)
        self._calls += 1
        shared = {}
        with contextlib.suppress(OSError):
            for entry in os.scandir(f"/proc/{pid}/fd"):
                with contextlib.suppress(OSError):
                    if os.readlink(entry).startswith("/memfd:"):
                        shared[entry.stat().st_ino] = 512 * entry.stat().st_blocks
        self.peak = max(self.peak, sum(shared.values()) + sum(own_memory(process.pid) for process in self._family))


def end(process: subprocess.Popen[bytes]) -> None:
    left = family(process.pid) if process.poll() is None else []
    for member in left:
        with contextlib.suppress(psutil.NoSuchProcess):
            member.kill()
    process.wait()
    psutil.wait_procs(left, timeout=30)


def run(
    home: Path,
    work: Work,
    silos: Sequence[str] = ("s0", "s1"),
    *,
    runtime: Path | None = None,
    groups: Mapping[str, Path] | None = None,
    kill: str = "",
) -> Samples:
    """Runs a job to its end.

    Args:
        groups: The cgroups of `SERVER` and of silos, by name.
        kill: The party that is killed before the last round, and started again.
    """
    server = Server(home, silos, work, runtime=runtime)
    processes: dict[str, subprocess.Popen[bytes]] = {}
    memory = {SERVER: PeakMemory(), silos[0]: PeakMemory()}
    cpu: dict[int, tuple[float, float]] = {}
    history = home / "state/history.jsonl"

    def add(name: str) -> None:
        processes[name] = server.process if name == SERVER else server.client(name, server.url())
        if groups and name in groups:
            (groups[name] / "cgroup.procs").write_text(str(processes[name].pid))

    try:
        for name in (SERVER, *silos):
            add(name)
        while None in (codes := [process.poll() for process in processes.values()]) and not any(codes):
            for name, peak in memory.items():
                peak.sample(processes[name].pid)
            committed = history.read_text().count('"Committed"') if history.exists() else 0
            if 0 < committed < work.rounds and committed not in cpu:
                seconds = {name: cpu_seconds(process.pid) for name, process in processes.items()}
                cpu[committed] = seconds[SERVER], sum(seconds.values())
                if kill and committed == work.rounds - 1:
                    if kill == SERVER:
                        server.kill_and_restart()
                    else:
                        end(processes[kill])
                    add(kill)
            time.sleep(SAMPLE_SECONDS)
        if any(codes):
            logs = "".join(log.read_text()[-2000:] for log in home.rglob("*.log"))
            raise SystemExit(f"the job has failed, with the exit codes {codes}:\n{logs}")
    finally:
        for process in processes.values():
            end(process)
    return Samples(memory[SERVER].peak, memory[silos[0]].peak, cpu)
