"""Prints the table of outcomes: the accuracy that each setting gives with its defaults, in typical federations.

    python benchmarks/outcomes/outcomes.py [--data digits] [--seeds N] [--only SETTING ...] [--columns SITUATION ...]
                                           [--processes N] [--json FILE]

Defaults are tuned on the digits, and the manual reports MNIST. The exit status is 1 if a recommendation does not hold,
or if Umbel has warned of a model that is healthy.
"""

import argparse
import json
import os
import sys
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict
from itertools import product
from pathlib import Path
from statistics import mean

os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # each core gets a process of its own

from cells import SETTINGS, SITUATIONS, SWEEP, Outcome, simulate

Results = dict[tuple[str, str], list[Outcome]]  # by setting and situation, with one outcome for each seed

TOLERANCE = 0.03
USUAL = ("IID", "skewed", "momentum", "Adam", "unequal")
OTHER_WORK = ("fine-tuning", "regression", "BatchNorm")
ALL_SETTINGS = SETTINGS | SWEEP
# What docs/train/choosing.md recommends: the situation, the measure in which a remedy beats FedAvg, and the remedies.
REMEDIES = (
    ("few classes", "accuracy", ("SCAFFOLD", "FedAvgM", "private head")),
    ("low rate", "accuracy", ("FedAvgM", "FedAvgM, Buffered")),
    ("long rounds", "accuracy", ("DiLoCo",)),
    ("skewed", "worst_silo", ("q-FedAvg",)),
    ("Adam", "worst_silo", ("q-FedAvg",)),
    ("one late", "hours", ("Buffered",)),
    ("one faulty", "accuracy", ("Median", "TrimmedMean", "MultiKrum")),
    ("skewed", "bytes_up", ("Int8", "Int4")),
)
NEED_SGD = ("SCAFFOLD", "TopK")  # these are known to suffer from Adam, so they are judged without it
FINE_TUNING_BY_SGD = "fine-tuning, SGD"
PARTIAL_WORK = ("Rescale", "Refuse")
FURTHER = {
    "FedAvg": tuple(SITUATIONS),
    "FedAsync": ("one late",),
    "Krum": ("one faulty",),
    "FedProx": ("few classes", "half slow"),
    **dict.fromkeys(NEED_SGD, (FINE_TUNING_BY_SGD,)),
    **dict.fromkeys(("Ditto", "APFL"), ("few classes",)),
    **dict.fromkeys(("FedAdam", "FedYogi", "FedAdagrad", "FedAdam, Buffered", "FedYogi, Buffered"), ("low rate",)),
    **dict.fromkeys(("FedNova", *PARTIAL_WORK), ("one slow", "half slow", "all slow")),
}


def cells() -> list[tuple[str, str]]:
    wanted = set(product(SETTINGS.keys() - PARTIAL_WORK, USUAL + OTHER_WORK))
    wanted |= set(product(SWEEP, OTHER_WORK))
    wanted |= {(setting, situation) for situation, _, settings in REMEDIES for setting in settings}
    wanted |= {(setting, situation) for setting, situations in FURTHER.items() for situation in situations}
    return [cell for cell in product(ALL_SETTINGS, SITUATIONS) if cell in wanted]


def average(outcomes: list[Outcome], measure: str = "accuracy") -> float:
    return float(mean(getattr(outcome, measure) for outcome in outcomes))


def accuracies(results: Results, situations: list[str]) -> Iterator[str]:
    """Yields a table in Markdown. A star says that in some run Umbel has warned of the loss, or failed the job."""
    yield f"| | {' | '.join(situations)} |"
    yield "|---" * (1 + len(situations)) + "|"
    for setting in ALL_SETTINGS:
        row = [_cell(results.get((setting, situation))) for situation in situations]
        if any(row):
            yield f"| {setting} | {' | '.join(row)} |"


def _cell(outcomes: list[Outcome] | None) -> str:
    if outcomes is None:
        return ""
    if not any(outcome.accuracy for outcome in outcomes):
        return "failed"
    star = "\\*" if any(outcome.remarked for outcome in outcomes) else ""
    return f"{100 * average(outcomes):.1f}{star}"


def remedies(results: Results) -> Iterator[tuple[bool, str]]:
    """Yields whether each recommendation holds, and its figures."""
    for situation, measure, settings in REMEDIES:
        for setting in settings:
            own = results.get((setting, situation))
            if own is None:
                continue
            plain = results["FedAvg", situation]
            gain = average(own, measure) - average(plain, measure)
            is_better = gain < 0 if measure in ("hours", "bytes_up") else gain > 0
            figures = f"{measure} {average(own, measure):.3g}, and with FedAvg {average(plain, measure):.3g}"
            yield is_better and average(own) >= average(plain) - TOLERANCE, f"{setting}, {situation}: {figures}"


def check_other_work(results: Results) -> Iterator[tuple[bool, str]]:
    """Yields whether each remedy, and the best value of the sweep, is about as good as FedAvg on each other work."""
    recommended = dict.fromkeys(setting for _, _, settings in REMEDIES for setting in settings)
    for work in OTHER_WORK:
        swept = [(average(results[setting, work]), setting) for setting in SWEEP if (setting, work) in results]
        best_of_sweep = [max(swept)[1]] if len(swept) == len(SWEEP) else []
        for setting in (*recommended, *best_of_sweep):
            situation = FINE_TUNING_BY_SGD if work == "fine-tuning" and setting in NEED_SGD else work
            if (setting, situation) in results:
                gain = average(results[setting, situation]) - average(results["FedAvg", situation])
                yield gain >= -TOLERANCE, f"{setting}, {situation}: {100 * gain:+.1f} points against FedAvg"


def healthy_situation(situation: str) -> str:
    return "IID" if SITUATIONS[situation].faulty else situation


def false_alarms(results: Results) -> Iterator[str]:
    """A run is healthy if it is near a FedAvg that has no faulty silo."""
    for (setting, situation), outcomes in results.items():
        healthy = results["FedAvg", healthy_situation(situation)]
        for own, plain in zip(outcomes, healthy, strict=True):
            if own.remarked and own.accuracy >= plain.accuracy - TOLERANCE:
                yield f"{setting}, {situation}: a healthy run was told: {own.notices}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", choices=("MNIST", "digits"), default="MNIST")
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--only", nargs="+", choices=ALL_SETTINGS, default=list(ALL_SETTINGS), metavar="SETTING")
    parser.add_argument("--columns", nargs="+", choices=SITUATIONS, default=list(SITUATIONS), metavar="SITUATION")
    parser.add_argument("--processes", type=int, help="by default one for each core")
    parser.add_argument("--json", type=Path, help="also write each run's outcome into this file")
    options = parser.parse_args()
    seeds = range(1, options.seeds + 1)
    columns = {*options.columns, *map(healthy_situation, options.columns)}
    with ProcessPoolExecutor(options.processes) as pool:
        started = {
            (setting, situation): [
                pool.submit(simulate, ALL_SETTINGS[setting], SITUATIONS[situation], options.data, seed)
                for seed in seeds
            ]
            for setting, situation in cells()
            if setting in ("FedAvg", *options.only) and situation in columns
        }
        results = {cell: [run.result() for run in runs] for cell, runs in started.items()}
    if options.json:
        options.json.write_text(json.dumps([[*cell, [*map(asdict, runs)]] for cell, runs in results.items()]))
    return 0 if print_results(results) else 1


def print_results(results: Results) -> bool:
    """Prints the tables and the verdicts, and returns whether all of these hold."""
    other_work = [*OTHER_WORK, FINE_TUNING_BY_SGD]
    problems = [name for name in SITUATIONS if name not in (*USUAL, *other_work)]
    for situations in list(USUAL), problems, other_work:
        print(*accuracies(results, situations), "", sep="\n")
    verdicts = [*remedies(results), *check_other_work(results), *((False, alarm) for alarm in false_alarms(results))]
    for holds, text in verdicts:
        print("ok    " if holds else "FAILED", text)
    return all(holds for holds, _ in verdicts)


if __name__ == "__main__":
    sys.exit(main())
