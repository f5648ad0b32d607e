"""CPU time of a round and peak memory, beside those of an earlier commit.

    python benchmarks/against_release.py COMMIT [--only CASE]

Both versions run at the same time, so that other work on the machine slows both alike. Two simulations share one
core, since virtual cores differ in speed. ``CPU ms`` is that of all processes for one round after the first: with real
silos the mean, which includes the checkpoint, and in a simulation the median. ``peak MiB`` is that of the server, or
of the simulation.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path

import psutil
from helpers.processes import Server, Work

import umbel

ROOT = Path(__file__).parents[1]
ONE_AFTER_THE_OTHER = ("2x800",)  # one version needs 9 GB of memory
# The command `umbel`, which notes its CPU time and its peak memory after each simulated round.
TIMED = """
import os, resource, time
os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
from umbel.common.imports import without_collection
with without_collection():
    from umbel.cli.main import main
    from umbel.simulation.simulator import Simulator

def timed(self, *arguments, run=Simulator.run):
    with open("times", "w") as file:
        for record in run(self, *arguments):
            print(time.process_time(), resource.getrusage(resource.RUSAGE_SELF).ru_maxrss, file=file)
            yield record

Simulator.run = timed
main()
"""


@dataclass(frozen=True)
class Figures:
    cpu: float  # milliseconds a round
    peak: float  # MiB


def real(clients: int, megabytes: int, rounds: int, runtime: Path, home: Path) -> Figures:
    silos = [f"s{number}" for number in range(clients)]
    server = Server(home, silos, Work(megabytes, rounds), runtime=runtime)
    url = server.url()
    return watch([server.process, *(server.client(silo, url) for silo in silos)], home, rounds)


def virtual(
    folder: str, client: str, population: int, cohort: int, dataset: str, rounds: int, runtime: Path, home: Path
) -> Figures:
    for module in (ROOT / folder).glob("*.py"):
        (home / module.name).write_bytes(module.read_bytes())
    config = {"alpha": 1, "beta": 1, "common": 0.8, "epochs": 1, "batchSize": 10, "learningRate": 0.02}
    job = umbel.Job(client, rounds={"total": rounds, "overSelection": 1}, config=config, evaluation={"everyRounds": 0})
    (home / "job.yaml").write_text(job.yaml())
    (home / "simulation.yaml").write_text(f"population: {population}\ncohort: {cohort}\ndataset: {dataset}-{{client}}")
    command = [sys.executable, "-c", TIMED, "simulate", "job.yaml", "--out", "run", "--quiet"]
    environment = {**os.environ, "PYTHONPATH": str(runtime), "OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}
    subprocess.run(command, cwd=home, env=environment, stdout=subprocess.DEVNULL, check=True)
    seconds, peaks = zip(*(line.split() for line in (home / "times").read_text().splitlines()), strict=True)
    taken = [float(after) - float(before) for before, after in pairwise(seconds)]
    return Figures(1000 * statistics.median(taken), int(peaks[-1]) / 1024)


CASES: dict[str, Callable[[Path, Path], Figures]] = {
    "20x1": partial(real, 20, 1, 30),
    "4x100": partial(real, 4, 100, 11),
    "2x800": partial(real, 2, 800, 3),
    "synthetic": partial(virtual, "examples/synthetic", "client:app", 15_000_000, 1000, "synthetic", 60),
    "cnn": partial(virtual, "benchmarks/against_pfl", "cnn:plain", 1000, 50, "part", 8),
    "cnn-batched": partial(virtual, "benchmarks/against_pfl", "cnn:many", 1000, 50, "part", 12),
}


def watch(processes: Sequence[subprocess.Popen[bytes]], home: Path, rounds: int) -> Figures:
    """Waits for the end of a job. The first process is the one that writes its history."""
    try:
        first, before = released(processes[0], home, 1), cpu_seconds(processes)
        last, after = released(processes[0], home, max(first + 1, rounds - 1)), cpu_seconds(processes)
        return Figures(1000 * (after - before) / (last - first), os.wait4(processes[0].pid, 0)[2].ru_maxrss / 1024)
    finally:
        for process in processes:
            process.kill()
            process.wait()


def released(process: subprocess.Popen[bytes], home: Path, rounds: int) -> int:
    """Waits until at least so many rounds are released, and returns how many there are."""
    history = None
    while True:
        history = history or next(home.rglob("history.jsonl"), None)
        if history and (count := history.read_bytes().count(b"\n")) >= rounds:
            return count
        if process.poll() is not None:
            raise SystemExit(f"the job has ended early:\n{next(home.glob('*.log')).read_text()}")
        time.sleep(0.01 if history else 0.1)


def cpu_seconds(processes: Sequence[subprocess.Popen[bytes]]) -> float:
    parents = [psutil.Process(it.pid) for it in processes]
    pids = {it.pid for it in parents}
    children = [it for it in psutil.process_iter(["ppid"]) if it.info["ppid"] in pids]
    return float(sum(sum(it.cpu_times()[:2]) for it in (*parents, *children)))


def checkout(commit: str, folder: Path, parts: tuple[str, ...] = ("runtime",)) -> Path:
    """Unpacks these folders of the commit, and returns the one with its package `umbel`."""
    archive = subprocess.run(["git", "archive", commit, *parts], cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if archive.returncode:
        raise SystemExit(f"{commit} is not a commit of this repository")
    subprocess.run(["tar", "x", "-C", folder], input=archive.stdout, check=True)
    return folder / "runtime"


def measure(case: str, runtime: Path) -> Figures:
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as home:
        return CASES[case](runtime, Path(home))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit")
    parser.add_argument("--only", choices=CASES, action="append", help="may be repeated")
    options = parser.parse_args()
    print("| case | CPU ms before | now | × | peak MiB before | now |\n|---|---|---|---|---|---|")
    with tempfile.TemporaryDirectory(prefix="umbel-release-") as folder, ThreadPoolExecutor(2) as pool:
        runtimes = (checkout(options.commit, Path(folder)), ROOT / "runtime")
        for case in options.only or CASES:
            each = map if case in ONE_AFTER_THE_OTHER else pool.map
            old, new = each(partial(measure, case), runtimes)
            cells = f"{old.cpu:.0f} | {new.cpu:.0f} | {new.cpu / old.cpu:.2f} | {old.peak:.0f} | {new.peak:.0f}"
            print(f"| {case} | {cells} |", flush=True)


if __name__ == "__main__":
    main()
