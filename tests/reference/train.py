"""`problem` as a NumPy script. It computes in float64, as the client does."""

import argparse
from pathlib import Path

import ml_dtypes  # noqa: F401 (gives NumPy the type bfloat16)
import numpy as np
from reference import problem, reading

from umbel import script

parser = argparse.ArgumentParser()
parser.add_argument("data", type=Path)
parser.add_argument("dtype")
parser.add_argument("--private", action="store_true")
args = parser.parse_args()

folder, data = args.data if args.data.is_dir() else args.data.parent, script.data()
silo, shift, faulty = folder.name, reading.shift(data, args.data), folder / "faulty"
model = {"w": (problem.start() + reading.prepared(data)).astype(args.dtype)}
model |= {"head": np.zeros(())} if args.private else {}
examples = (problem.EXAMPLES if script.role() == "Train" else problem.HELD_OUT)[silo]

for epoch in script.rounds(range(4), model, examples=examples):
    weights, head = problem.vector(model), float(model.get("head", 0.0))
    loss = problem.loss(silo, weights, head + shift)
    if args.private:
        model["head"][...] = problem.next_head(silo, head, epoch)
    for _ in script.steps(range(problem.STEPS[silo])):
        weights -= problem.RATE * problem.gradient(silo, weights, head + shift)
        model["w"][...] = weights + 5000 * faulty.exists()
    script.exchange(loss=loss)
    head = float(model.get("head", 0.0))
    loss = problem.held_out_loss(silo, problem.vector(model), head + shift, problem.VARIANCE, epoch + 1)
    script.report(problem.HELD_OUT[silo], loss=loss)
