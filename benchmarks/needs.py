"""Compares what `umbel.sizing` says a job needs with the peaks of its real processes.

    python benchmarks/needs.py [--megabytes N] [--only CASE ...] [--json]

Each case is a job of three silos and three rounds. A line has, in MiB: the least that the job is said to need, the
measured value, and the estimated peak. The measured value should lie between the other two.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from processes import Server, Work

from umbel.job import load, resolve
from umbel.sizing.job import job_needs
from umbel.tensors.layout import Layout

SILOS = ("a", "b", "c")
CASES: dict[str, dict[str, Any]] = {
    "FedAvg": {},
    "FedAdam": {"strategy": "{name: FedAdam}"},
    "SCAFFOLD": {"strategy": "{name: SCAFFOLD, parameters: {clientLearningRate: 1}}", "gradients": True},
    "Ditto": {"strategy": "{name: Ditto}", "gradients": True},
    "Int8": {"compression": "Int8"},
    "Int4": {"spec": {"compression": {"updates": "Int4", "model": "Int4"}}},
    "TopK": {"spec": {"compression": {"updates": "TopK"}}},
    "masks": {"masks": "Quorum"},
}


def peak_of(process: subprocess.Popen[bytes]) -> int:
    """Waits for a process, and returns the most memory that it or one of its children has held.

    Both processes of a silo map the same arrays. So its peak lacks only the smaller one's interpreter, about 80 MB.
    """
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise SystemExit(f"{process.args!r} ended with exit code {process.returncode}")
    return usage.ru_maxrss * 1024


def size_of(folder: Path) -> int:
    return sum(file.stat().st_size for file in folder.rglob("*.safetensors"))


def measure(home: Path, work: Work) -> dict[str, tuple[int, int, int]]:
    server = Server(home, SILOS, work)
    clients = [server.client(silo, server.url()) for silo in SILOS]
    try:
        silo_peak, server_peak = max(map(peak_of, clients)), peak_of(server.process)
    finally:
        for process in (server.process, *clients):
            process.kill()
    layout = Layout.build([("all", "float32", (work.megabytes * 10**6 // 4,), False)])
    needs = job_needs(resolve(load(home / "job.yaml")), layout)
    # One more checkpoint exists while the next one is being written.
    volume = size_of(home / "state") + size_of(max(home.glob("state/checkpoints/checkpoint-*")))
    found = {
        "server memory": (needs.server_memory, server_peak),
        "server volume": (needs.server_volume, volume),
        "silo memory": (needs.silo.memory, silo_peak),
        "silo volume": (needs.silo.volume, size_of(home / "a/state")),
    }
    return {name: (need.least, measured, need.peak) for name, (need, measured) in found.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=100)
    parser.add_argument("--only", nargs="+", choices=CASES, default=list(CASES))
    parser.add_argument("--json", action="store_true", help="print each case as a line of JSON, in bytes")
    options = parser.parse_args()
    for case in options.only:
        with tempfile.TemporaryDirectory() as home:
            found = measure(Path(home), Work(options.megabytes, rounds=3, **CASES[case]))
        cells = (f"{name} {' / '.join(str(size >> 20) for size in sizes)}" for name, sizes in found.items())
        print(json.dumps(found) if options.json else f"{case}: {', '.join(cells)}", flush=True)


if __name__ == "__main__":
    main()
