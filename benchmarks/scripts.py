"""What `umbel.script` adds to a script's own process: CPU time for an epoch of 200 small steps, and memory.

    python benchmarks/scripts.py [--epochs N] [--layers N]

The script runs in a simulated job with one silo. Its epochs with Umbel's calls alternate with plain ones in the same
process. The added time is the difference in what they spend outside their steps, since the steps themselves vary by
more than the aim. Memory is measured with a larger model, against the script run alone.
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
marks, parts = [], []

def train(batches):
    in_steps = 0.0
    for batch in batches:
        began = time.process_time()
        optimizer.zero_grad()
        model(batch).square().mean().backward()
        optimizer.step()
        in_steps += time.process_time() - began
    return in_steps

for _ in script.rounds(range(epochs + 1), model, examples=100, keep=[optimizer]):
    marks.append(time.process_time())
    in_steps = train(script.steps(batches))
    began = time.process_time()
    in_plain_steps = train(batches)
    plain = time.process_time() - began
    parts.append((plain, in_steps + plain + (plain - in_plain_steps)))  # the last is for the loop and its clock
    script.exchange()
    script.report(100, loss=1.0)
peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
with open("measured.json", "w") as file:
    json.dump([[(plain, b - a - own) for (plain, own), a, b in zip(parts, marks, marks[1:])], peak], file)
"""
WIDE = 1024


def measured(*numbers: int, in_job: bool = True) -> tuple[list[list[float]], int]:
    """Returns the plain and the added CPU seconds of each epoch, and the peak memory."""
    args, privacy = [str(number) for number in numbers], {"minCohort": 1, "allowSmallCohort": True}
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder, contextlib.chdir(folder):
        Path("train.py").write_text(SCRIPT)
        if in_job:
            job = umbel.Job(script="train.py", args=args, silos=1, rounds=numbers[0] + 2, privacy=privacy)
            written = umbel.simulate(job, quiet=True).path / "silos/silo-1/state/umbel-work"
        else:
            subprocess.run([sys.executable, "train.py", *args], check=True)
            written = Path()
        epochs, peak = json.loads((written / "measured.json").read_text())
        return epochs, peak


def times(count: int) -> None:
    epochs, _ = measured(count, 200, 3, 128)
    plain, added = (1000 * statistics.median(column) for column in zip(*epochs, strict=True))
    low, median, high = statistics.quantiles(100 * added / plain for plain, added in epochs)
    print(f"CPU time of an epoch: {plain:.0f} ms, and {added:.1f} ms more with Umbel")
    print(f"that is {median:+.2f} %, with quartiles {low:+.2f} and {high:+.2f} (aim: at most 1 %)")


def memory(layers: int) -> None:
    _, least = measured(2, 1, layers, WIDE, in_job=False)  # first, since it inherits this process's peak
    _, peak = measured(2, 1, layers, WIDE)
    print(f"peak memory: {(peak - least) / (layers * 4 * WIDE**2):+.2f} copies of the model (aim: at most 1)")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--epochs", type=int, default=40)
    parser.add_argument("--layers", type=int, default=64, help="of 4 MiB each, in the larger model")
    options = parser.parse_args()
    memory(options.layers)
    times(options.epochs)


if __name__ == "__main__":
    main()
