"""What `umbel.script` adds to a script's own process: CPU time for an epoch of 200 small steps, and memory.

    python benchmarks/scripts.py [--epochs N] [--layers N]

The script runs in a simulated job with one silo. Its epochs with Umbel's calls alternate with plain ones in the same
process, so that other load slows both alike. Memory is measured with a larger model, against the script run alone.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

import umbel

SCRIPT = """
import json, resource, sys, time
import torch
from umbel import script

epochs, steps, layers, width = map(int, sys.argv[1:])
torch.set_num_threads(1)
model = torch.nn.Sequential(*(torch.nn.Linear(width, width) for _ in range(layers)))
optimizer, batches = torch.optim.SGD(model.parameters(), 1e-6, 0.9), [torch.ones(32, width)] * steps
marks, plain = [], []

def train(batches):
    for batch in batches:
        optimizer.zero_grad()
        model(batch).square().mean().backward()
        optimizer.step()

for _ in script.rounds(range(epochs + 1), model, examples=100, keep=[optimizer]):
    marks.append(time.process_time())
    train(script.steps(batches))
    began = time.process_time()
    train(batches)
    plain.append(time.process_time() - began)
    script.exchange()
    script.report(100, loss=1.0)
peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
with open("measured.json", "w") as file:
    json.dump([[(own, b - a - own) for own, a, b in zip(plain, marks, marks[1:])], peak], file)
"""
WIDE = 1024


def measured(*numbers: int) -> list[tuple[list[list[float]], int]]:
    """Returns the CPU seconds of each pair of epochs, and the peak memory: alone, and in a job."""
    args, privacy = [str(number) for number in numbers], {"minCohort": 1, "allowSmallCohort": True}
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder, contextlib.chdir(folder):
        Path("train.py").write_text(SCRIPT)
        job = umbel.Job(script="train.py", args=args, silos=1, rounds=numbers[0] + 2, privacy=privacy)
        subprocess.run([sys.executable, "train.py", *args], check=True)  # first, since it inherits this process's peak
        run = umbel.simulate(job, quiet=True)
        files = (Path("measured.json"), run.path / "silos/silo-1/state/umbel-work/measured.json")
        return [json.loads(file.read_text()) for file in files]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--epochs", type=int, default=100)
    parser.add_argument("--layers", type=int, default=64, help="of 4 MiB each, in the larger model")
    options = parser.parse_args()
    (alone, _), (in_job, _) = measured(options.epochs, 200, 3, 128)
    print(f"a plain epoch: {1000 * statistics.median(plain for plain, _ in in_job):.0f} ms of CPU time")
    for where, pairs in (("outside a job", alone), ("in a job", in_job)):
        low, median, high = statistics.quantiles(100 * (whole / plain - 1) for plain, whole in pairs)
        print(f"added {where}: {median:+.1f} %, quartiles {low:+.1f} to {high:+.1f} (aim: at most 1 %)")
    (_, least), (_, peak) = measured(2, 1, options.layers, WIDE)
    print(f"peak memory: {(peak - least) / (options.layers * 4 * WIDE**2):+.2f} copies of the model (aim: at most 1)")


if __name__ == "__main__":
    main()
