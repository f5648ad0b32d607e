"""Compares one epoch per round with the same number of steps in every silo, for silos whose sizes differ 32-fold.

    python benchmarks/outcomes/equal_steps.py [--data digits] [--seeds N] [--processes N]

A round lasts as long as its slowest silo. Each cell has the time in which equal steps reach the held-out loss that
epochs have after half of their rounds, as a share of the epochs' time, and then the gain in accuracy after the same
time. The exit status is 1 if the stragglers guide's recommendation does not hold.
"""

import argparse
import math
import os
import sys
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from statistics import mean, median
from typing import NamedTuple

os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # each core gets a process of its own

from cells import SETTINGS, Outcome, Situation, simulate
from networks import count_epoch_steps

ROUNDS = 40  # of epochs
SPLITS = ("unequal", "unequal, skewed", "unequal, sorted")
OPTIMIZERS = {"SGD": 0.1, "Adam": 0.005}  # with their rates in the table of outcomes
LENGTHS: dict[str, Callable[[list[int]], int]] = {
    "the largest silo's epoch": max,
    "the mean epoch": lambda steps: round(mean(steps)),
}
RECOMMENDED = "the largest silo's epoch"
TOLERANCE = 0.01  # of the accuracy


class Comparison(NamedTuple):
    """Equal steps against epochs. ``time`` is infinite if the loss was not reached."""

    time: float
    accuracy_gain: float


def count_rounds(outcome: Outcome, target: float) -> float:
    return next((number for number, loss in enumerate(outcome.losses, 1) if loss <= target), math.inf)


def compare(split: str, optimizer: str, data: str, seed: int) -> dict[str, Comparison]:
    """Returns a comparison for each of `LENGTHS`. Time is counted in steps, so all silos are equally fast."""
    situation = Situation(split, optimizer=optimizer, rate=OPTIMIZERS[optimizer], epochs=1, rounds=ROUNDS)
    epoch_steps = count_epoch_steps(data, split, seed)
    epochs = simulate(SETTINGS["FedAvg"], situation, data, seed)
    target = min(epochs.losses[: ROUNDS // 2])
    epochs_time = count_rounds(epochs, target) * max(epoch_steps)
    comparisons = {}
    for name, choose in LENGTHS.items():
        steps = choose(epoch_steps)
        rounds = ROUNDS * max(epoch_steps) // steps
        equal = simulate(SETTINGS["FedAvg"], replace(situation, steps=steps, rounds=rounds), data, seed)
        time = count_rounds(equal, target) * steps
        comparisons[name] = Comparison(time / epochs_time, equal.accuracy - epochs.accuracy)
    return comparisons


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", choices=("MNIST", "digits"), default="MNIST")
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--processes", type=int, help="by default one for each core")
    options = parser.parse_args()
    seeds = range(1, options.seeds + 1)
    holds = True
    print(f"| split | optimizer | {' | '.join(LENGTHS)} |\n{'|---' * (2 + len(LENGTHS))}|")
    with ProcessPoolExecutor(options.processes) as pool:
        started = {
            (split, optimizer): [pool.submit(compare, split, optimizer, options.data, seed) for seed in seeds]
            for split in SPLITS
            for optimizer in OPTIMIZERS
        }
        for (split, optimizer), runs in started.items():
            cells = []
            for name in LENGTHS:
                times, gains = zip(*(run.result()[name] for run in runs), strict=True)
                cells.append(f"{median(times):.2f} ({min(times):.2f} to {max(times):.2f}), {100 * mean(gains):+.1f}")
                if name == RECOMMENDED:
                    holds &= median(times) <= 1 and mean(gains) >= -TOLERANCE
            print(f"| {split} | {optimizer} | {' | '.join(cells)} |", flush=True)
    return 0 if holds else 1


if __name__ == "__main__":
    sys.exit(main())
