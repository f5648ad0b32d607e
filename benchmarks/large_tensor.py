"""The start of a server whose script has one large tensor, beside the same bytes in 250 tensors.

    python benchmarks/large_tensor.py [--megabytes N] [--repeat N]

The server has the variables of a pod. The figures are medians, from its start until it listens, which it does once it
has the initial model. ``CPU`` is that of the server and its children.
"""

import argparse
import statistics
import tempfile
import time
from pathlib import Path

import psutil
from helpers.processes import Server, Work

COUNTS = (250, 1)


def measure(megabytes: int, tensors: int) -> tuple[float, float]:
    """Returns the seconds on the clock, and those of the CPU."""
    script = "zeros_script.py"
    app = {"script": script, "args": [str(megabytes), str(tensors)], "sample": script}
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as home:
        began = time.monotonic()
        server = Server(Path(home), ["a", "b", "c"], Work(megabytes, rounds=1, spec={"app": app}))
        with server.process:
            try:
                server.url()
                return time.monotonic() - began, sum(psutil.Process(server.process.pid).cpu_times()[:4])
            finally:
                server.process.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--repeat", type=int, default=3)
    options = parser.parse_args()
    turns = [[measure(options.megabytes, tensors) for tensors in COUNTS] for _ in range(options.repeat)]
    print("| seconds | 250 tensors | one tensor | × |\n|---|---|---|---|")
    for index, name in enumerate(("clock", "CPU")):
        many, one = (statistics.median(run[index] for run in runs) for runs in zip(*turns, strict=True))
        print(f"| {name} | {many:.1f} | {one:.1f} | {one / many:.2f} |")


if __name__ == "__main__":
    main()
