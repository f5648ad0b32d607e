"""What Umbel adds to a script.

    python benchmarks/scripts.py [--megabytes N] [--silos N] [--epochs N] [--compression Int4]

First a script with AdamW and a client without state each run in real silos, and all processes count. Then a simulated
script's epochs of 200 small steps alternate with plain ones. The added time is the difference in what they spend
outside their steps, since the steps themselves vary by more than the aim.
"""

import argparse
import contextlib
import json
import statistics
import tempfile
from pathlib import Path

from helpers import aims
from helpers.parties import adamw_alone, adamw_script, run
from helpers.processes import Work

import umbel

NUMBA_BYTES = 150 * 2**20
SCRIPT = """
import json, sys, time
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

for _ in script.rounds(range(epochs + 1), model, examples=100):
    marks.append(time.process_time())
    in_steps = train(script.steps(batches))
    began = time.process_time()
    in_plain_steps = train(batches)
    plain = time.process_time() - began
    parts.append((plain, in_steps + plain + (plain - in_plain_steps)))  # the last is for the loop and its clock
    script.exchange()
    script.report(100, loss=1.0)
with open("measured.json", "w") as file:
    json.dump([(plain, b - a - own) for (plain, own), a, b in zip(parts, marks, marks[1:])], file)
"""


def times(count: int) -> None:
    privacy = {"minCohort": 1, "allowSmallCohort": True}
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder, contextlib.chdir(folder):
        Path("train.py").write_text(SCRIPT)
        args = [str(count), "200", "3", "128"]
        job = umbel.Job(script="train.py", args=args, silos=1, rounds=count + 2, privacy=privacy)
        written = umbel.simulate(job, quiet=True).path / "silos/silo-1/state/umbel-work"
        epochs = json.loads((written / "measured.json").read_text())
    plain, added = (1000 * statistics.median(column) for column in zip(*epochs, strict=True))
    low, median, high = statistics.quantiles(100 * added / plain for plain, added in epochs)
    print(f"CPU time of an epoch: {plain:.0f} ms, and {added:.1f} ms more with Umbel")
    aims.report(f"in percent, with quartiles {low:+.2f} and {high:+.2f}", median, at_most=1)


def whole_silos(megabytes: int, count: int, compression: str) -> None:
    silos = [f"s{number}" for number in range(count)]
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder:
        client = run(Path(folder), Work(megabytes, rounds=5, compression=compression), silos).seconds()[1]
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder:
        work = Work(megabytes, rounds=5, compression=compression, spec=adamw_script(megabytes))
        samples = run(Path(folder), work, silos)
    script = samples.seconds()[1]
    added = samples.silo - adamw_alone(megabytes)
    numba = NUMBA_BYTES if compression == "Int4" else 0
    print(f"Umbel adds {added >> 20} MiB to a silo, and a round takes {script:.2f} CPU s")
    aims.report("copies of the model, without Numba", (added - numba) / (megabytes * 10**6), at_most=4)
    aims.report("CPU time of a round ÷ a client's", script / client, at_most=1.5)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=100)
    parser.add_argument("--silos", type=int, default=2)
    parser.add_argument("--epochs", type=int, default=40, help="of the small steps; 0 leaves them out")
    parser.add_argument("--compression", choices=("None", "Int4"), default="None")
    options = parser.parse_args()
    whole_silos(options.megabytes, options.silos, options.compression)
    if options.epochs:
        times(options.epochs)


if __name__ == "__main__":
    main()
