"""A round of Umbel, NVFlare and Flower with the same work, each with a real server and four clients.

    python benchmarks/against_peers/versus.py [--megabytes N ...] [--rounds N] [--only SYSTEM ...]

The time of a round is the median time between two models that arrive in the clients' code, without the first round.
CPU time is that of all processes. The server's memory is the highest sampled sum of its processes' RSS.

The first run installs the other two into build/peers. Each system runs in a network namespace of its own, since
NVFlare listens on all interfaces. That needs Linux, with `unshare` and `ip`.
"""

import argparse
import contextlib
import os
import statistics
import subprocess
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path

import psutil

HERE = Path(__file__).absolute().parent
PACKAGES = {"nvflare": "nvflare==2.9.0", "flower": "flwr==1.47.0"}
ISOLATED = ["unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"]
LIMIT_SECONDS = 900


def programs(system: str) -> Path:
    """Returns the folder with the Python that has this system."""
    own = Path(sys.executable).parent
    if system == "umbel":
        return own
    venv = HERE.parents[1] / "build/peers" / system
    subprocess.run([own / "uv", "venv", "--quiet", "--allow-existing", venv], check=True)
    options = ["--quiet", "--compile-bytecode", f"--python={venv}"]
    subprocess.run([own / "uv", "pip", "install", *options, PACKAGES[system]], check=True)
    return venv / "bin"


def usage(root: psutil.Process) -> tuple[float, int]:
    """Returns the CPU seconds of all descendants, those that have ended included, and the server's RSS."""
    cpu, memory = 0.0, 0
    for process in root.children(recursive=True):
        with contextlib.suppress(psutil.Error):
            cpu += sum(process.cpu_times()[:4])
            memory += process.memory_info().rss * (process.environ().get("PARTY") == "server")
    return cpu, memory


def measure(system: str, megabytes: int, rounds: int, home: Path) -> tuple[float, float, float]:
    """Returns the seconds and the CPU seconds of a round, and the server's MiB."""
    stamps, log = home / "stamps", home / "log"
    stamps.touch()
    environment = {
        "PATH": f"{programs(system)}:{os.environ['PATH']}",
        "PYTHONPATH": f"{HERE}:{HERE.parent}",
        **{"HOME": str(home), "STAMPS": str(stamps), "MEGABYTES": str(megabytes), "OMP_NUM_THREADS": "1"},
    }
    command = [*ISOLATED, "sh", "-c", f"ip link set lo up && python -m on_{system}"]
    with log.open("wb") as output:
        root = psutil.Popen(command, cwd=home, env=environment, stdout=output, stderr=output)
    began: dict[float, tuple[float, float]] = {}  # by the number of finished rounds: the time, and the CPU time
    peak = 0
    try:
        while rounds + 1 not in began:
            if root.poll() is not None or time.time() > root.create_time() + LIMIT_SECONDS:
                raise SystemExit(f"{system} has failed:\n{log.read_text()[-5000:]}")
            cpu, memory = usage(root)
            peak = max(peak, memory)
            for line in stamps.read_text().split("\n")[:-1]:
                finished, moment = map(float, line.split())
                began.setdefault(round(finished, 2), (moment, cpu))
            time.sleep(0.05)
    finally:
        root.kill()
        root.wait()
    times, cpus = zip(*(began[finished] for finished in range(1, rounds + 2)), strict=True)
    return statistics.median(b - a for a, b in pairwise(times)), (cpus[-1] - cpus[0]) / rounds, peak / 2**20


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, nargs="+", default=[10, 100])
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--only", nargs="+", choices=["umbel", *PACKAGES], default=["umbel", *PACKAGES])
    options = parser.parse_args()
    print("| clients × MB | system | s/round | CPU s/round | server RSS MiB |\n|---|---|---|---|---|")
    for megabytes in options.megabytes:
        for system in options.only:
            with tempfile.TemporaryDirectory(prefix="umbel-bench-", ignore_cleanup_errors=True) as home:
                seconds, cpu, memory = measure(system, megabytes, options.rounds, Path(home))
            print(f"| 4 × {megabytes} | {system} | {seconds:.2f} | {cpu:.2f} | {memory:.0f} |", flush=True)


if __name__ == "__main__":
    main()
