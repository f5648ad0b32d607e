"""Notes each epoch that it begins in a file of its data. Its result depends on all that a restart has to restore."""

import argparse
import random
import sys
from pathlib import Path
from types import SimpleNamespace

import numpy as np

from umbel import script

parser = argparse.ArgumentParser()
parser.add_argument("--data", type=Path, required=True)
for flag in ("--steps", "--no-exchange", "--no-report", "--drawn-items", "--shrinks"):
    parser.add_argument(flag, action="store_true")
args = parser.parse_args()

random.seed(0)
model = {"w": np.zeros(3)}
velocity = np.zeros(1000)
schedule = {"rate": 0.5}
items = ((epoch, random.random()) for epoch in range(4)) if args.drawn_items else [(epoch, 1) for epoch in range(4)]
for epoch, scale in script.rounds(items, model, examples=10, keep=[velocity, schedule]):
    with (args.data / "epochs").open("a") as log:
        print(epoch, file=log)
    for _ in script.steps(range(2)) if args.steps else range(2):
        velocity[:] = 0.5 * velocity + scale * random.random()
        model["w"] += schedule["rate"] * velocity[:3]
    if (args.data / "gpu-is-full").exists():
        full = type("OutOfMemoryError", (RuntimeError,), {})
        sys.modules["torch.cuda"] = SimpleNamespace(OutOfMemoryError=full)  # stands in for torch with a GPU
        raise full("CUDA out of memory.")
    if args.no_exchange:
        continue
    script.exchange()
    loss = 1 + random.random()
    schedule["rate"] /= loss if args.no_report else script.report(10, loss=loss)["loss"]
    if args.shrinks:
        model["w"] *= 0.9
print("the last epoch was", epoch)
